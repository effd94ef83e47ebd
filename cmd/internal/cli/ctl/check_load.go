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

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// A writeLoad puts new keys from several concurrent writers.
type writeLoad struct {
	client       *sdk.Client
	prefix       string
	keySize      int
	value        []byte
	writers      int
	timeout      time.Duration // time limit of each put
	perSecond    int           // 0 means unlimited
	total        int           // number of puts to send; 0 means no limit
	progress     io.Writer
	progressText func(done int) string
}

// writeStats collects the latencies and errors of a writeLoad.
type writeStats struct {
	mu       sync.Mutex
	n        int
	sum, sq  float64 // sum of the latencies in seconds, and of their squares
	slowest  time.Duration
	failures map[string]int
	took     time.Duration // duration of the whole run
}

func (t *writeStats) add(took time.Duration, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		t.failures[message(err)]++
		return
	}
	s := took.Seconds()
	t.n, t.sum, t.sq, t.slowest = t.n+1, t.sum+s, t.sq+s*s, max(t.slowest, took)
}

// rate returns the successful puts per second.
func (t *writeStats) rate() float64 { return float64(t.n) / max(t.took.Seconds(), 1e-9) }

// stddev returns the standard deviation of the latency, in seconds.
func (t *writeStats) stddev() float64 {
	if t.n == 0 {
		return 0
	}
	mean := t.sum / float64(t.n)
	return math.Sqrt(max(t.sq/float64(t.n)-mean*mean, 0))
}

// printErrors prints the errors, and returns true if there were none.
func (t *writeStats) printErrors(out io.Writer) (ok bool) {
	if len(t.failures) == 0 {
		return true
	}
	fmt.Fprintln(out, "FAIL: too many errors")
	for _, reason := range slices.Sorted(maps.Keys(t.failures)) {
		fmt.Fprintf(out, "FAIL: ERROR(%s) -> %d\n", reason, t.failures[reason])
	}
	return false
}

// run sends puts until it has sent the configured total or ctx is done. It then waits for the puts
// in flight.
func (w *writeLoad) run(ctx context.Context) *writeStats {
	t := &writeStats{failures: map[string]int{}}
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
	shown, visible := terminal.NewProgress(w.progress, true, 0), terminal.Is(w.progress)
	for i := 0; (w.total == 0 || i < w.total) && w.wait(ctx, begin, i); i++ {
		if visible && (i == 0 || shown.Due()) {
			shown.Show("%s", w.progressText(i))
		}
		select {
		case keys <- fmt.Sprintf("%s%0*x", w.prefix, w.keySize, i):
		case <-ctx.Done():
		}
	}
	close(keys)
	writers.Wait()
	t.took = time.Since(begin)
	shown.Clear()
	return t
}

// wait sleeps until put number i is due. It returns false if ctx is done first.
func (w *writeLoad) wait(ctx context.Context, begin time.Time, i int) bool {
	if w.perSecond == 0 {
		return ctx.Err() == nil
	}
	due := begin.Add(time.Duration(i) * time.Second / time.Duration(w.perSecond))
	return retry.Sleep(ctx, time.Until(due))
}
