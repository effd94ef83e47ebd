package runtimetune

import (
	"math"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

type link struct{ next *link }

func readAssistSeconds() float64 {
	sample := []metrics.Sample{{Name: "/cpu/classes/gc/mark/assist:cpu-seconds"}}
	metrics.Read(sample)
	return sample[0].Value.Float64()
}

// assistSeconds returns the time that many goroutines spend on a collection, during which each
// allocates once. It calls prepare when the collection has begun.
func assistSeconds(prepare func()) float64 {
	var allocated atomic.Pointer[[64]byte]
	var goroutines, collection sync.WaitGroup
	begun, ended := make(chan struct{}), make(chan struct{})
	for range 1000 {
		goroutines.Go(func() {
			<-begun
			allocated.Store(new([64]byte))
			<-ended
		})
	}
	runtime.GC()
	pauses, before := readPauses(), readAssistSeconds()
	for collection.Go(runtime.GC); readPauses() == pauses; {
		runtime.Gosched()
	}
	prepare()
	close(begun)
	collection.Wait()
	close(ended)
	goroutines.Wait()
	return readAssistSeconds() - before
}

// The credit depends on how the runtime paces its collector, which a release of Go may change.
func TestGoroutinesThatAllocateLittleDoNotCollect(t *testing.T) {
	if !runsAlone(t) {
		return
	}
	runtime.GOMAXPROCS(1)
	var list *link
	for range 1 << 20 {
		list = &link{list}
	}
	defer runtime.KeepAlive(list)
	h := &heap{scanned: largeScan, percent: 100, memory: math.MaxInt64}
	// The times include any wait for a processor, so only the shortest says how much work was done.
	spared, usual := math.Inf(1), 0.0
	for range 3 {
		usual = max(usual, assistSeconds(func() {}))
		spared = min(spared, assistSeconds(func() {
			for h.spareGoroutines(); h.earning.Load(); {
				runtime.Gosched()
			}
		}))
	}
	if spared >= usual/10 {
		t.Errorf("the goroutines collected for %.4f s, and for %.4f s without credit", spared, usual)
	}
}

func TestEarningCreditRestoresTheSettings(t *testing.T) {
	if !runsAlone(t) {
		return
	}
	const percent, usersLimit = 70, 5 << 30
	for _, c := range []struct {
		name          string
		heap          *heap
		before, after int64 // the memory limit
	}{
		{"no limit", &heap{ownsLimit: true}, math.MaxInt64, math.MaxInt64},
		{"GOMEMLIMIT", new(heap), usersLimit, usersLimit},
		{"a squeeze", &heap{ownsLimit: true, squeezedUntil: time.Now().Add(time.Hour)}, squeezedMemory, squeezedMemory},
	} {
		c.heap.percent = percent
		debug.SetMemoryLimit(c.before)
		c.heap.earnCredit()
		if got, limit := readMetric("/gc/gogc:percent"), debug.SetMemoryLimit(-1); got != percent || limit != c.after {
			t.Errorf("%s: GOGC is %d and the limit %d; want %d and %d", c.name, got, limit, percent, c.after)
		}
	}
}

func TestNoCreditWithoutRoom(t *testing.T) {
	const live, goal = 600, 1400 // MiB
	for _, c := range []struct {
		objects, memory uint64
		want            bool
	}{
		{900, 4000, true},
		{1350, 4000, false},
		{1500, 4000, false},
		{900, 1500, false},
	} {
		h := &heap{memory: int64(c.memory << 20)}
		if got := h.hasRoom(live<<20, c.objects<<20, goal<<20); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
