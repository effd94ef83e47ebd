package budget

import (
	"errors"
	"runtime"
	"runtime/metrics"
	"sync"
	"time"
)

const (
	// fewBytes is what a program with few streams holds, and fewestBytes is enough for a lock and
	// a watch.
	fewBytes    = 512 << 10
	fewestBytes = 160 << 10
	// The process's memory is examined again when Tabs have changed by sampleBytes, or after
	// sampleTime.
	sampleBytes = 256 << 10
	sampleTime  = 100 * time.Millisecond
	// collectionTime is the shortest time before a refusal causes another garbage collection.
	collectionTime = 2 * time.Second
)

// ErrNoMemory is the reason for refusing a probe.
var ErrNoMemory = errors.New("this member is close to its memory limit: " +
	"look for a client that leaks watches or connections, or give the member more memory")

// A Client identifies who holds a Tab. A user and an address are not enough, because a program that
// leaks streams often shares both with its victims.
type Client struct {
	User, Host string
	Program    string // the user agent
	Route      string // the kind of HTTP request, or the relay in between
	Conn       string // the remote address or, for HTTP, the resource
	// Vital marks streams that keep leases alive, and probes. They are counted apart from the client's
	// other streams, and refused later.
	Vital bool
	// Probe marks short requests that examine the process, such as health checks. They are refused
	// last. A stream or a request that waits must never be a probe, because it would keep their reserve.
	Probe bool
	// Prepaid is how many of a Tab's bytes were charged with the request that caused it.
	Prepaid int64
}

// groups returns the keys of c's connection, of its program, and of that program on all hosts.
func (c Client) groups() (conn, program, fleet Client) {
	c.Prepaid = 0
	conn, program = c, c
	program.Conn = ""
	fleet = program
	fleet.Host = "*"
	return conn, program, fleet
}

// A tally is the part of the ledgers that knows the process's memory limit. It counts the Tabs of
// all clients, including allowances and the Unbounded account. As free memory shrinks, it refuses
// first the clients that hold the most. With a limit of 256 MiB, these are served:
//
//	over 88 MiB free   all
//	over 64 MiB        programs with a small part of the total, and connections with few streams
//	over 52 MiB        programs with a small part of the total on all hosts together
//	over 40 MiB        programs with few streams
//	less               the same, until they have taken another 4 MiB; 8 MiB if few on all hosts,
//	                   10 MiB if also vital, and 12 MiB for probes
//
// Live memory lags a burst by one collection. The tally therefore takes from each collection only
// the memory outside Tabs, and adds what the Tabs hold now.
type tally struct {
	limit  int64
	unit   int64                             // 1 MiB in the table above
	sample func() (cycle uint64, live int64) // the number of collections, and the memory in use

	mu      sync.Mutex // guards the fields below
	held    int64
	spared  int64 // the part of held that was granted by the table's last row
	clients map[Client]int64
	conns   map[string]int64
	// refusing is set by a refusal, until there is room for all clients and a margin.
	refusing bool

	rest               int64 // the memory outside Tabs
	moved              int64 // bytes taken and released since the last sample
	cycle              uint64
	sampled, collected time.Time
}

// LimitMemory makes b's ledgers refuse the clients that hold the most when the process is close to
// the given limit. The function live returns the memory in use as of the last garbage collection.
// Call LimitMemory before any Tab is opened.
func (b *Budget) LimitMemory(limit int64, live func() int64) {
	b.tally = newTally(limit, func() (uint64, int64) {
		cycles := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}}
		metrics.Read(cycles)
		return cycles[0].Value.Uint64(), live()
	})
}

func newTally(limit int64, sample func() (uint64, int64)) *tally {
	// A large heap needs more room for garbage, and a very small one cannot spare as much.
	unit := max(min(limit/256, 1<<20), limit/2048)
	return &tally{limit: limit, unit: unit, sample: sample, clients: map[Client]int64{}, conns: map[string]int64{}}
}

// take counts n more bytes for c if the memory allows it. The result spared is the part of them
// that release must be told about.
func (t *tally) take(c Client, n int64) (spared int64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.refreshLocked(n)
	if free := t.freeLocked() - n; free < 88*t.unit {
		reserve, spare := t.rankLocked(c, n, free)
		if free < reserve {
			if t.spared+n > spare {
				t.refusing = true
				t.collectLocked()
				return 0, false
			}
			spared = n
		}
	}
	t.spared += spared
	t.addLocked(c, n)
	return spared, true
}

// rankLocked returns the memory that must stay free if c takes n bytes, and up to what total c may
// take them even so.
func (t *tally) rankLocked(c Client, n, free int64) (reserve, spare int64) {
	conn, program, fleet := c.groups()
	// Connections get less as memory shrinks, so that those of one program leave some for others.
	isLightConn := t.clients[conn]+n <= max(fewestBytes, (free-64*t.unit)/64)
	switch {
	case c.Probe && t.clients[fleet]+n <= fewBytes:
		return 40 * t.unit, 12 * t.unit
	case c.Vital && t.clients[fleet]+n <= fewBytes:
		return 40 * t.unit, 10 * t.unit
	case t.clients[fleet]+n <= fewBytes:
		return 40 * t.unit, 8 * t.unit
	case t.clients[program]+n <= fewBytes, c.Vital && isLightConn:
		return 40 * t.unit, 4 * t.unit
	case t.clients[fleet]+n <= t.held/16:
		return 52 * t.unit, 0
	case isLightConn, t.clients[program]+n <= t.held/16:
		return 64 * t.unit, 0
	}
	return 88 * t.unit, 0
}

func (t *tally) release(c Client, n, spared int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.refreshLocked(n)
	t.spared -= spared
	t.addLocked(c, -n)
	t.settleRefusalLocked()
}

func (t *tally) isRefusing() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.refreshLocked(0)
	t.settleRefusalLocked()
	if t.refusing {
		t.collectLocked()
	}
	return t.refusing
}

func (t *tally) settleRefusalLocked() { t.refusing = t.refusing && t.freeLocked() < 96*t.unit }

func (t *tally) addLocked(c Client, n int64) {
	t.held += n
	conn, program, fleet := c.groups()
	for _, group := range [...]Client{conn, program, fleet} {
		addTo(t.clients, group, n)
	}
	addTo(t.conns, c.Conn, n)
}

func addTo[K comparable](sums map[K]int64, key K, n int64) {
	if sum := sums[key] + n; sum != 0 {
		sums[key] = sum
	} else {
		delete(sums, key)
	}
}

func (t *tally) freeLocked() int64 { return t.limit - t.rest - t.held }

// refreshLocked takes note of a new garbage collection, before Tabs change by n bytes.
func (t *tally) refreshLocked(n int64) {
	now := time.Now()
	if t.moved += n; t.moved < sampleBytes && now.Sub(t.sampled) < sampleTime {
		return
	}
	t.moved, t.sampled = 0, now
	if cycle, live := t.sample(); cycle != t.cycle || t.collected.IsZero() {
		t.cycle, t.rest, t.collected = cycle, live-t.held, now
	}
}

// collectLocked starts a garbage collection if the last one is old, because memory may have become
// free since. The cost of a collection grows with the streams.
func (t *tally) collectLocked() {
	if time.Since(t.collected) > collectionTime*time.Duration(1+t.held>>27) {
		t.collected = time.Now()
		go runtime.GC()
	}
}

// ShouldDisconnect reports whether the connection of a refused client should be closed. That is so
// if it holds no Tab, its program holds many, and connections are about to be refused for memory.
func (b *Budget) ShouldDisconnect(c Client) bool {
	t := b.tally
	if t == nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	_, program, _ := c.groups()
	return t.freeLocked() < 56*t.unit && t.conns[c.Conn] == 0 && t.clients[program] > fewBytes
}
