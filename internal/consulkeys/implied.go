package consulkeys

import "github.com/musterhq/muster/internal/interval"

// visible holds the keys that Consul's API exposes, which are those that do not begin with a slash.
// In byte order, '0' follows '/'.
var visible = []interval.Range{interval.Span(nil, []byte("/")), interval.From([]byte("0"))}

// Implied returns the ranges that a user may read and write because of the ranges that the user's
// roles grant. A user who may write none of Consul's keys has no use for sessions, and gets none.
func Implied(user string, read, write interval.Set) (reads, writes []interval.Range) {
	reads, writes = locksOf(read), locksOf(write)
	if len(writes) > 0 {
		own := interval.Prefix([]byte(SessionsOf(user)))
		reads, writes = append(reads, own), append(writes, own)
	}
	return reads, writes
}

// locksOf returns the ranges that hold the lock records of the given keys.
func locksOf(keys interval.Set) (locks []interval.Range) {
	last, _ := interval.Prefix([]byte(Locks)).End()
	for _, r := range visible {
		for _, part := range keys.Within(r) {
			end := last
			if e, bounded := part.End(); bounded {
				end = Locks + e
			}
			locks = append(locks, interval.Span([]byte(Locks+part.Begin()), []byte(end)))
		}
	}
	return locks
}
