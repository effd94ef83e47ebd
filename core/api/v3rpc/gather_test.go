package v3rpc

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestWritesAreGatheredOnlyWhileThereAreMany(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g gatherer
		// run returns the number of instants at which callers proceed, and their longest wait.
		run := func(perSecond int) (batches int, longest time.Duration) {
			var mu sync.Mutex
			var callers sync.WaitGroup
			instants := map[time.Time]bool{}
			for range 5 * perSecond {
				<-time.After(time.Second / time.Duration(perSecond))
				callers.Go(func() {
					began := time.Now()
					g.wait(calmWrites)
					mu.Lock()
					defer mu.Unlock()
					instants[time.Now()], longest = true, max(longest, time.Since(began))
				})
			}
			callers.Wait()
			return len(instants), longest
		}
		if batches, longest := run(100); batches > 50+calmWrites || longest > gatherTime {
			t.Errorf("500 writes made %d batches, and waited for up to %v", batches, longest)
		}
		<-time.After(2 * time.Second)
		if _, longest := run(calmWrites - 1); longest > 0 {
			t.Errorf("a calm member delayed a write by %v", longest)
		}
	})
}
