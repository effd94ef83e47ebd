package runtimetune

import (
	"os"
	"os/exec"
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
		{"a large registry", 800, 400, 800},
		{"the registry of 1,000 hosts", 100, 40, 80},
		{"a smaller registry", 100, 30, busyHeadroom / mib},
	} {
		percent := gcPercent(c.live*mib, c.scanned*mib, busyHeadroom)
		if got := c.live * uint64(percent) / 100; got != c.headroom {
			t.Errorf("%s: the headroom is %d MiB; want %d", c.name, got, c.headroom)
		}
	}
}

func TestHeadroomGrowsWhileALoadLasts(t *testing.T) {
	const mib, since = 1 << 20, 1 << 40
	for _, c := range []struct{ live, allocated, headroom uint64 }{
		{4, 0, 64}, {20, 0, 48}, {100, 500, 20}, {100, 1280, 40}, {100, 1 << 20, 64}, {1600, 0, 64},
	} {
		h := heap{since: since}
		percent := gcPercent(c.live*mib, 0, h.modeHeadroom(c.live*mib, since+c.allocated*mib))
		if got := c.live * uint64(percent) / 100; got != c.headroom {
			t.Errorf("%+v: the headroom is %d MiB", c, got)
		}
	}
}

func TestOnlyABurstLeavesMuchGarbageInASmallHeap(t *testing.T) {
	const mib = 1 << 20
	if got := muchGarbage(50*mib, 5*mib); got >= burstHeadroom {
		t.Errorf("a burst's garbage would stay, up to %d MiB", got/mib)
	}
	for live, scanned := range map[uint64]uint64{50 * mib: 5 * mib, 60 * mib: 16 * mib, 200 * mib: 5 * mib} {
		if muchGarbage(live, scanned) <= sizedHeadroom(live, scanned, lightHeadroom) {
			t.Errorf("with %d MiB in use, a light load's garbage would force collections", live/mib)
		}
	}
}

// Under load, the cleanup that follows a collection may run after much garbage has been allocated.
func TestGarbageDoesNotMakeAHeapLarge(t *testing.T) {
	if !runsAlone(t) {
		return
	}
	debug.SetGCPercent(-1)
	store := make([]byte, 48<<20)
	runtime.GC()
	var h heap
	h.noteScanned()

	requests := make([]*byte, largeScan/4)
	h.noteCollection()
	if goal := readMetric("/gc/heap/goal:bytes"); goal > burstHeap+burstHeadroom {
		t.Errorf("with 48 MiB in use, the heap may grow to %d MiB", goal>>20)
	}
	runtime.KeepAlive(store)
	runtime.KeepAlive(requests)
}

func TestALargeHeapsHeadroomFitsInMemory(t *testing.T) {
	const live, stacks, other = 600, 200, 300 // MiB
	for memory, want := range map[int64]int{2100: 800, 1500: 400, 900: live / 6} {
		percent := (&heap{memory: memory << 20}).affordablePercent(live<<20, stacks<<20, other<<20)
		if got := (live + stacks) * percent / 100; got > want || got < want*9/10 {
			t.Errorf("with %d MiB, the headroom is %d MiB; want %d", memory, got, want)
		}
	}
}

// runsAlone reports whether the test has a process of its own, in which no other test's governor
// changes GOGC. If not, it runs the test in such a process.
func runsAlone(t *testing.T) bool {
	t.Helper()
	if os.Getenv("GOGC") == "100" {
		return true
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), "GOGC=100")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return false
}
