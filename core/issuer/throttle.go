package issuer

import (
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

const (
	// maxConnections bounds the open connections of the exchange. One address may have half of them.
	maxConnections = 4096
	// maxWorking bounds the requests that are being decided. It keeps their proposals and
	// signatures from crowding out the member's other work.
	maxWorking = 64

	// An address may fail failureBurst times at once, and then once per failureInterval.
	failureBurst    = 64
	failureInterval = 100 * time.Millisecond
	// The same for logged refusals, and for the reports of an identity that raise no generation.
	logBurst    = 20
	logInterval = time.Second
	reportBurst = 8
	// maxReportInterval is shortened if certificates are renewed more often.
	maxReportInterval = time.Minute

	maxBuckets = 16 << 10
)

// limits protects a member from the machines that use the exchange.
type limits struct {
	working                  chan struct{}
	failures, reports, lines *buckets

	mu    sync.Mutex
	open  map[string]int // connections by address
	total int
}

func newLimits() *limits {
	return &limits{
		working: make(chan struct{}, maxWorking), open: map[string]int{},
		failures: newBuckets(failureBurst), reports: newBuckets(reportBurst), lines: newBuckets(logBurst),
	}
}

// connect counts a connection, unless there are too many. After true, the caller must disconnect.
func (l *limits) connect(address string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.total >= maxConnections || l.open[address] >= maxConnections/2 {
		return false
	}
	l.total++
	l.open[address]++
	return true
}

func (l *limits) disconnect(address string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total--
	if l.open[address]--; l.open[address] == 0 {
		delete(l.open, address)
	}
}

// buckets holds a token bucket for each of the most recently used keys.
type buckets struct {
	burst int
	mu    sync.Mutex
	full  *simplelru.LRU[string, time.Time] // when each bucket is full again
}

func newBuckets(burst int) *buckets {
	full, _ := simplelru.NewLRU[string, time.Time](maxBuckets, nil) // fails only for a size below 1
	return &buckets{burst: burst, full: full}
}

// take removes a token from a bucket that gains one per interval, and reports whether it had one.
func (b *buckets) take(key string, interval time.Duration, now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	full, _ := b.full.Get(key)
	if full.Before(now) {
		full = now
	}
	if full = full.Add(interval); full.Sub(now) > time.Duration(b.burst)*interval {
		return false
	}
	b.full.Add(key, full)
	return true
}
