package issuer

import (
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/time/rate"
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
	working           chan struct{}
	failures, reports *buckets
	lines             *rate.Limiter

	mu    sync.Mutex
	open  map[string]int // connections by address
	total int
}

func newLimits() *limits {
	return &limits{
		working: make(chan struct{}, maxWorking), open: map[string]int{},
		failures: newBuckets(failureBurst), reports: newBuckets(reportBurst),
		lines: rate.NewLimiter(rate.Every(logInterval), logBurst),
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
	byKey *simplelru.LRU[string, *rate.Limiter]
}

func newBuckets(burst int) *buckets {
	byKey, _ := simplelru.NewLRU[string, *rate.Limiter](maxBuckets, nil) // fails only for a size below 1
	return &buckets{burst: burst, byKey: byKey}
}

// take removes a token from a bucket that gains one per interval, and reports whether it had one.
func (b *buckets) take(key string, interval time.Duration, now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	limit := rate.Every(interval)
	bucket, ok := b.byKey.Get(key)
	if !ok {
		bucket = rate.NewLimiter(limit, b.burst)
		b.byKey.Add(key, bucket)
	} else if bucket.Limit() != limit { // the interval of reports follows the certificates' lifetime
		bucket.SetLimitAt(now, limit)
	}
	return bucket.AllowN(now, 1)
}
