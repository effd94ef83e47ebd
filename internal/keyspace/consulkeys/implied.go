package consulkeys

import "github.com/musterhq/muster/internal/base/interval"

// visible holds the keys that Consul's API exposes, which are those that do not begin with a slash.
// In byte order, '0' follows '/'.
var visible = []interval.Range{interval.Span(nil, []byte("/")), interval.From([]byte("0"))}

// Implied returns the ranges that a user may read and write because of the ranges that the user's
// roles grant. A user who may write none of Consul's keys has no use for sessions, and gets none.
// The argument flags adds the flags of the keys.
func Implied(user string, read, write interval.Set, flags bool) (reads, writes []interval.Range) {
	reads, writes = recordsOf(Locks, read), recordsOf(Locks, write)
	if flags {
		reads, writes = append(reads, recordsOf(Flags, read)...), append(writes, recordsOf(Flags, write)...)
	}
	if len(writes) > 0 {
		own := interval.Prefix([]byte(SessionsOf(user)))
		reads, writes = append(reads, own), append(writes, own)
	}
	return reads, writes
}

// recordsOf returns the ranges under prefix that hold the records of the given keys.
func recordsOf(prefix string, keys interval.Set) (records []interval.Range) {
	last, _ := interval.Prefix([]byte(prefix)).End()
	for _, r := range visible {
		for _, part := range keys.Within(r) {
			end := last
			if e, bounded := part.End(); bounded {
				end = prefix + e
			}
			records = append(records, interval.Span([]byte(prefix+part.Begin()), []byte(end)))
		}
	}
	return records
}
