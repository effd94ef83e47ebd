package runtimetune

import "testing"

func TestHeadroomGrowsOnlyWithWhatIsTraced(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		name                    string
		live, scanned, headroom uint64
	}{
		{"a large store", 1600, 20, busyHeadroom / mib},
		{"a large registry", 800, 400, 296},
	} {
		percent := gcPercent(c.live*mib, c.scanned*mib, false)
		if got := c.live * uint64(percent) / 100; got != c.headroom {
			t.Errorf("%s: the headroom is %d MiB; want %d", c.name, got, c.headroom)
		}
	}
}
