package runtimetune

import (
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
	for _, c := range []struct {
		scanned, memory, due uint64 // in MiB
		crowded, postponed   bool
	}{
		{100, 4000, 0, false, false},
		{100, 4000, 0, true, false},
		{400, 4000, 300, false, false},
		{400, 4000, 0, true, true},
		{400, 3000, 300, true, false},
	} {
		h := &heap{scanned: c.scanned << 20, memory: int64(c.memory << 20)}
		if due, postponed := h.earlyGarbageLocked(c.crowded); due != c.due<<20 || postponed != c.postponed {
			t.Errorf("%+v: got %d MiB and %t", c, due>>20, postponed)
		}
	}
}
