package queue_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestAQueueInAFullStoreCanBeDrained(t *testing.T) {
	runBusy(t, "with retries and a dead letter", func(b *busy) {
		b.put("abcDEFx")
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: b.member.ID(), Alarm: pb.AlarmType_NOSPACE}
		_, err := pb.NewMaintenanceClient(b.store.Conn()).Alarm(b.Context(), alarm)
		b.is(err, nil)
		for _, delay := range []time.Duration{0, time.Hour} {
			_, err = b.other.Put(b.Context(), queue.Message{Delay: delay})
			b.is(err, sdk.ErrNoSpace)
		}
		b.equal(b.leases(), 0)
		b.mine = queue.New(b.store, "q", queue.WithMaxAttempts(2))
		b.rig.work(3, func(_ context.Context, item *queue.Item) error {
			if item.Attempt == 1 || item.Value[0] == 'x' {
				return errors.New("failed")
			}
			return nil
		})
		pass(10 * time.Second)
		b.lists(b.other.Dead(b.Context()), "x2failed")
		b.equal(len(b.keys("q/items/")), 1)
	})
}

func TestANackWaitsForRoom(t *testing.T) {
	run(t, "in the background", func(r *rig) {
		_, item := r.holding()
		r.At(freeing, slices.Repeat([]recipetest.Fault{recipetest.Full}, 12)...)
		r.is(item.Nack(r.Context(), 0, "failed"), sdk.ErrNoSpace)
		pass(5 * time.Minute)
		r.ready("a1failed")
	})
}
