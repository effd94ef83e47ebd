package agent

import "testing"

func TestLargerHeapGetsLessRelativeHeadroom(t *testing.T) {
	for mib, want := range map[uint64]int{0: 100, 12: 100, 24: 50, 48: 25, 80: 25, 130: 15, 200: 10, 2000: 10} {
		if got := gcPercent(mib << 20); got != want {
			t.Errorf("%d MiB: GOGC is %d, want %d", mib, got, want)
		}
	}
}
