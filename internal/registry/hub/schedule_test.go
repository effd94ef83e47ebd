package hub

import (
	"testing"
	"time"
)

func TestBatchesGrowOnlyWhileTheyAreSlow(t *testing.T) {
	const crowd = 4000
	for took, want := range map[time.Duration]int{
		0: batchSize, time.Millisecond: batchSize, wakeDelay / 4: crowd / 4, time.Minute: crowd,
	} {
		h := New()
		for range crowd {
			h.wakeSoon(&follower{hub: h})
		}
		<-h.work
		h.wakeBatch(took)
		if woken, again := crowd-len(h.wakeQueue), len(h.work) > 0; woken != want || again != (want < crowd) {
			t.Errorf("after a batch of %v: woke %d followers, and continues: %t; want %d", took, woken, again, want)
		}
	}
}
