package queue_test

import (
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/queue"
)

func TestADelayDoesNotStartAgainWithEachLeader(t *testing.T) {
	runBusy(t, "three restarts", func(b *busy) {
		const delay, restarts = time.Minute, 3
		ordinary, err := b.store.Grant(b.Context(), delay)
		b.is(err, nil)
		began := time.Now()
		put(b.T, b.other, queue.Message{Delay: delay})
		for range restarts {
			pass(15 * time.Second)
			b.member.Restart(b.T)
		}
		if info, err := b.store.TimeToLive(b.Context(), ordinary.ID, false); err != nil || info.Remaining < delay {
			b.Errorf("an ordinary lease has %v left (%v); want its whole TTL", info.Remaining, err)
		}
		_, err = b.join(b.other).Claim(b.within(time.Hour))
		if late := time.Since(began) - delay; err != nil || late < 0 || late > (2+3*restarts)*time.Second {
			b.Errorf("the item came %v after it was due (%v)", late, err)
		}
	})
}
