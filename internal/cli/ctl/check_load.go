package ctl

import (
	"context"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/sdk"
)

// writes are many puts of new keys by several writers at once.
type writes struct {
	client       *sdk.Client
	prefix       string
	keySize      int
	value        []byte
	writers      int
	timeout      time.Duration // of one put
	perSecond    int           // 0 for as fast as they are taken
	total        int           // 0 for no end but that of the context
	progress     io.Writer
	progressText func(done int) string
}

// tally is how they went.
type tally struct {
	mu       sync.Mutex
	n        int
	sum, sq  float64 // of seconds, and of their squares
	slowest  time.Duration
	failures map[string]int
	took     time.Duration // all of it
}

func (t *tally) add(took time.Duration, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		t.failures[message(err)]++
		return
	}
	s := took.Seconds()
	t.n, t.sum, t.sq, t.slowest = t.n+1, t.sum+s, t.sq+s*s, max(t.slowest, took)
}

// rate is how many were done in a second.
func (t *tally) rate() float64 { return float64(t.n) / max(t.took.Seconds(), 1e-9) }

// stddev is in seconds.
func (t *tally) stddev() float64 {
	if t.n == 0 {
		return 0
	}
	mean := t.sum / float64(t.n)
	return math.Sqrt(max(t.sq/float64(t.n)-mean*mean, 0))
}

// tell prints the errors, if there were any.
func (t *tally) tell(out io.Writer) (ok bool) {
	if len(t.failures) == 0 {
		return true
	}
	fmt.Fprintln(out, "FAIL: too many errors")
	for _, reason := range slices.Sorted(maps.Keys(t.failures)) {
		fmt.Fprintf(out, "FAIL: ERROR(%s) -> %d\n", reason, t.failures[reason])
	}
	return false
}

// run writes until the total is reached or ctx ends. A put that has begun is waited for.
func (w *writes) run(ctx context.Context) *tally {
	t := &tally{failures: map[string]int{}}
	keys := make(chan string)
	var writers sync.WaitGroup
	for range w.writers {
		writers.Go(func() {
			for key := range keys {
				putting, cancel := context.WithTimeout(context.WithoutCancel(ctx), w.timeout)
				begin := time.Now()
				_, err := w.client.Put(putting, key, w.value)
				t.add(time.Since(begin), err)
				cancel()
			}
		})
	}
	begin := time.Now()
	shown := newProgress(w.progress)
	for i := 0; (w.total == 0 || i < w.total) && w.wait(ctx, begin, i); i++ {
		shown.tell(func() string { return w.progressText(i) })
		select {
		case keys <- fmt.Sprintf("%s%0*x", w.prefix, w.keySize, i):
		case <-ctx.Done():
		}
	}
	close(keys)
	writers.Wait()
	t.took = time.Since(begin)
	shown.done()
	return t
}

// wait lets the i-th put have its moment; false tells that it won't come.
func (w *writes) wait(ctx context.Context, begin time.Time, i int) bool {
	if w.perSecond == 0 {
		return ctx.Err() == nil
	}
	due := begin.Add(time.Duration(i) * time.Second / time.Duration(w.perSecond))
	return retry.Sleep(ctx, time.Until(due))
}

// progress is a line at a terminal that is written over, and nothing elsewhere.
type progress struct {
	w    io.Writer // nil where nobody looks
	next time.Time
}

func newProgress(w io.Writer) *progress {
	if !isTerminal(w) {
		w = nil
	}
	return &progress{w: w}
}

func (p *progress) tell(text func() string) {
	if p.w == nil || time.Now().Before(p.next) {
		return
	}
	fmt.Fprintf(p.w, "\r\x1b[K%s", text())
	p.next = time.Now().Add(time.Second / 2)
}

func (p *progress) done() {
	if p.w != nil {
		fmt.Fprint(p.w, "\r\x1b[K")
	}
}
