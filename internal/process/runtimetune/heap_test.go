package runtimetune

import "testing"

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
		scanned, garbage uint64 // in MiB
		want             bool
	}{{100, 1000, false}, {400, 299, false}, {400, 300, true}} {
		if got := isOverdue(c.scanned<<20, func() (uint64, uint64) { return c.garbage << 20, 1 << 30 }); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
