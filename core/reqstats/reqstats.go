// Package reqstats, which may change in any release, counts a member's requests by user, client
// host and key prefix.
//
// A [Meter] counts only while it is being read regularly. At other times it adds only one atomic
// load to each request. Its tables have a limited size; once a table is full, requests with new
// names are counted only in the total.
package reqstats

import (
	"bytes"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// MaxDepth is the maximum number of path segments in a counted prefix.
	MaxDepth = 5
	// Linger is how long a Meter keeps counting after it was last read.
	Linger = time.Minute
	// Window is the minimum length of the interval over which a Meter measures the load.
	Window = 900 * time.Millisecond

	maxRows   = 4096
	maxPrefix = 200 // maximum length of a prefix, in bytes
)

// Counts holds the statistics of a set of requests.
type Counts struct {
	Requests   float64 `json:"requests"`
	Writes     float64 `json:"writes"`
	BytesIn    float64 `json:"bytes_in"`
	BytesOut   float64 `json:"bytes_out"`
	KeepAlives float64 `json:"keep_alives"`
	Watches    float64 `json:"watches"`
}

// Plus returns c + factor × d.
func (c Counts) Plus(d Counts, factor float64) Counts {
	return Counts{
		c.Requests + factor*d.Requests, c.Writes + factor*d.Writes, c.BytesIn + factor*d.BytesIn,
		c.BytesOut + factor*d.BytesOut, c.KeepAlives + factor*d.KeepAlives, c.Watches + factor*d.Watches,
	}
}

// Table holds counts by name.
type Table map[string]Counts

func (t *Table) add(name string, c Counts) {
	if *t == nil {
		*t = Table{}
	}
	if old, ok := (*t)[name]; ok || len(*t) < maxRows {
		(*t)[name] = old.Plus(c, 1)
	}
}

// A Tally holds the same request counts broken down by user, by client and by prefix. The zero
// value is empty.
type Tally struct {
	Total          Counts
	Users, Clients Table
	Prefixes       [MaxDepth]Table // indexed by depth minus 1
}

// Add adds c to the counts of the user, of the host in address, and of each prefix of key.
func (t *Tally) Add(user, address string, key []byte, c Counts) {
	if host, _, err := net.SplitHostPort(address); err == nil {
		address = host
	}
	t.Total = t.Total.Plus(c, 1)
	t.Users.add(user, c)
	t.Clients.add(address, c)
	key = key[:min(len(key), maxPrefix)]
	name, end := string(key), min(1, len(key)) // skip a leading slash
	for depth := range t.Prefixes {
		if i := bytes.IndexByte(key[end:], '/'); i >= 0 {
			end += i + 1
		} else if depth == 0 {
			end = len(key) // a key without a separator is its own prefix
		}
		t.Prefixes[depth].add(name[:end], c)
	}
}

// scaled returns a copy with every count multiplied.
func (t Tally) scaled(factor float64) Tally {
	scale := func(table *Table) {
		*table = maps.Clone(*table)
		for name, c := range *table {
			(*table)[name] = Counts{}.Plus(c, factor)
		}
	}
	t.Total = Counts{}.Plus(t.Total, factor)
	scale(&t.Users)
	scale(&t.Clients)
	for i := range t.Prefixes {
		scale(&t.Prefixes[i])
	}
	return t
}

// Meter measures load. The zero value is off and ready to use. It is safe for concurrent use.
type Meter struct {
	on atomic.Bool

	mu            sync.Mutex // guards the fields below
	current, last Tally
	began         time.Time     // start of the current window
	length        time.Duration // length of the last window
}

// On reports whether the meter is counting. Callers should call Add only if it is.
func (m *Meter) On() bool { return m.on.Load() }

// Add counts a request, as Tally.Add does. If nobody has read the meter for the duration Linger,
// Add turns the meter off instead.
func (m *Meter) Add(now time.Time, user, address string, key []byte, c Counts) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.began) > Linger {
		m.on.Store(false)
		m.current, m.last = Tally{}, Tally{}
		return
	}
	m.current.Add(user, address, key, c)
}

// Read turns the meter on. It returns the load per second in the last complete measurement window,
// and the length of that window. The length is 0 if no window is complete yet.
//
// Read also starts a new window, but only if the current one has reached the minimum length,
// [Window]. Several readers therefore do not disturb each other.
func (m *Meter) Read(now time.Time) (Tally, time.Duration) {
	m.mu.Lock()
	switch age := now.Sub(m.began); {
	case !m.on.Swap(true) || age > Linger:
		m.current, m.last, m.began, m.length = Tally{}, Tally{}, now, 0
	case age >= Window:
		m.current, m.last, m.began, m.length = Tally{}, m.current, now, age
	}
	last, length := m.last, m.length
	m.mu.Unlock()
	if length == 0 {
		return Tally{}, 0
	}
	return last.scaled(1 / length.Seconds()), length
}
