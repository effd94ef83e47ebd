package runtimetune

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
	"time"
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
		percent := gcPercent(c.live*mib, c.scanned*mib, false)
		if got := c.live * uint64(percent) / 100; got != c.headroom {
			t.Errorf("%s: the headroom is %d MiB; want %d", c.name, got, c.headroom)
		}
	}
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

func TestOnlyALargeHeapIsCollectedEarly(t *testing.T) {
	for _, c := range []struct {
		live, scanned, memory, due uint64 // in MiB
		crowded, postponed         bool
	}{
		{100, 30, 4000, 0, false, false},
		{100, 30, 4000, 0, true, true},
		{100, 30, 240, 0, true, false},
		{100, 40, 4000, 24, false, false},
		{600, 400, 4000, 240, false, false},
		{600, 400, 4000, 0, true, true},
		{600, 400, 2000, 240, true, false},
		{2400, 400, 4000, 240, true, false},
	} {
		h := &heap{scanned: c.scanned << 20, memory: int64(c.memory << 20)}
		if due, postponed := h.earlyGarbageLocked(c.live<<20, c.crowded); due != c.due<<20 || postponed != c.postponed {
			t.Errorf("%+v: got %d MiB and %t", c, due>>20, postponed)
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

func TestEarlyCollectionBeginsOnlyInItsTurnAndBeforeTheRuntimes(t *testing.T) {
	if !runsAlone(t) {
		return
	}
	const live = 200 << 20 // with GOGC=100, also the headroom
	ballast := make([]byte, live)
	defer runtime.KeepAlive(ballast)
	for _, c := range []struct {
		name                    string
		garbage                 uint64 // in percent of the headroom
		hasTurn, seenLast, want bool
	}{
		{"too little garbage", 25, true, true, false},
		{"due", 50, true, true, true},
		{"another member's turn", 50, false, true, false},
		{"no time to wait for the turn", 68, false, true, true},
		{"the runtime has begun", 75, true, false, false},
	} {
		runtime.GC()
		h := &heap{scanned: live * 2 / 3, pauses: readPauses(), collected: readMetric("/gc/heap/allocs:bytes") - c.garbage*live/100}
		if !c.seenLast {
			h.pauses--
		}
		if got := h.isDue(false, c.hasTurn); got != c.want {
			t.Errorf("%s: due is %t, want %t", c.name, got, c.want)
		}
		if h.isDue(false, c.hasTurn) {
			t.Errorf("%s: a second collection is due", c.name)
		}
	}
}

func TestEarlyCollectionDoesNotRepeatTheRuntimes(t *testing.T) {
	if !runsAlone(t) {
		return
	}
	h := new(heap)
	runtime.GC()
	pauses, before := readPauses(), readMetric("/gc/cycles/forced:gc-cycles")
	for range 2 { // for the second call, another collection has begun meanwhile
		h.collect(pauses, true)
	}
	if n := readMetric("/gc/cycles/forced:gc-cycles") - before; n != 1 {
		t.Errorf("%d collections, want 1", n)
	}
}

func TestMembersTakeTurns(t *testing.T) {
	const members = 3
	var last time.Time
	lastPlace, turns := -1, 0
	start := time.Unix(1_800_000_000, 0)
	for now := start; now.Sub(start) < 2*members*collectionTurn; now = now.Add(100 * time.Millisecond) {
		for place := range members {
			if g := (&Governor{Place: func() (int, int) { return place, members }}); !g.hasTurn(now) {
				continue
			}
			if place != lastPlace {
				turns++
				if place != (lastPlace+1)%members || now.Sub(last) < collectionTurn*4/5 {
					t.Errorf("member %d may begin %v after member %d", place, now.Sub(last), lastPlace)
				}
			}
			last, lastPlace = now, place
		}
	}
	if turns != 2*members {
		t.Errorf("%d turns, want two for each member", turns)
	}
}
