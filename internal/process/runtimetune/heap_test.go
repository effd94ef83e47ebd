package runtimetune

import (
	"runtime"
	"runtime/debug"
	"testing"
)

func TestHeadroomGrowsOnlyWithWhatIsTraced(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name                    string
		live, scanned, headroom uint64
	}{
		{"a large store", 1600, 20, busyHeadroom / mib},
		{"a large registry", 800, 400, 600},
		{"a smaller registry", 200, 120, 90},
	} {
		percent := gcPercent(c.live*mib, c.scanned*mib, false)
		if got := c.live * uint64(percent) / 100; got != c.headroom {
			t.Errorf("%s: the headroom is %d MiB; want %d", c.name, got, c.headroom)
		}
	}
}

func TestOnlyALargeHeapIsCollectedEarly(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	const garbage = 100 << 20
	for _, c := range []struct {
		scanned       uint64 // in MiB
		memory        int64
		crowded, want bool
	}{{100, 4000, false, false}, {130, 4000, false, true}, {130, 4000, true, false}, {130, 1000, true, true}, {140, 4000, false, false}} {
		debug.SetGCPercent(-1)
		runtime.GC()
		runtime.KeepAlive(make([]byte, garbage))
		h, before := &heap{scanned: c.scanned << 20, memory: c.memory << 20}, readMetric("/gc/cycles/forced:gc-cycles")
		for h.collectEarly(c.crowded); h.collecting.Load(); {
			runtime.Gosched()
		}
		if got := readMetric("/gc/cycles/forced:gc-cycles") > before; got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
