package topic_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

func (r *rig) setQuota(keys int64) {
	limit := machine.PrefixQuota{Prefix: "t/", Limit: machine.Amount{Bytes: 1 << 20, Keys: keys}}
	_, err := r.member.Propose(r.Context(), machine.SetQuota, limit.Encode(), auth.Root, 0)
	r.is(err, nil)
}

func (r *rig) fillStore() {
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 1}
	_, err := pb.NewMaintenanceClient(r.store.Conn()).Alarm(r.Context(), alarm)
	r.is(err, nil)
}

func TestPublishResolvesUnknownOutcome(t *testing.T) {
	for _, tc := range []struct {
		name      string
		fault     recipetest.Fault
		meanwhile string
		seq       int64
		err       error
		log       string
	}{
		{"answer lost", recipetest.LoseResponse, "", 3, nil, "1:a 2:b 3:c 4:d"},
		{"answer lost, another follows", recipetest.LoseResponse, "x", 3, nil, "1:a 2:b 3:c 4:x 5:d"},
		{"answer lost, trimmed", recipetest.LoseResponse, "xy", 3, nil, "1:a 2:b 3:c 4:x 5:y 6:d"},
		{"request lost", recipetest.LoseRequest, "", 3, nil, "1:a 2:b 3:c 4:d"},
		{"request lost, another takes the place", recipetest.LoseRequest, "x", 4, nil, "1:a 2:x 3:b 4:c 5:d"},
		{"request lost, trimmed", recipetest.LoseRequest, "xy zz", 7, nil, "1:a 2:x 3:y 4:z 5:z 6:b 7:c 8:d"},
		{"busy, the place is trimmed", recipetest.Busy, "xy zz", 7, nil, "1:a 2:x 3:y 4:z 5:z 6:b 7:c 8:d"},
		{"the lease has ended", recipetest.LeaseGone, "", 3, nil, "1:a 2:b 3:c 4:d"},
		{"denied", recipetest.Deny, "", 0, sdk.ErrPermissionDenied, "1:a 2:d"},
	} {
		runBoth(t, tc.name, func(r *rig) {
			publish(r.T, r.mine, "a")
			r.At(writes, recipetest.After(tc.fault, func() { r.publish(tc.meanwhile) }))
			seq, err := r.mine.Publish(r.Context(), []byte("b"), []byte("c"))
			r.is(err, tc.err)
			r.equal(seq, tc.seq)
			publish(r.T, r.mine, "d")
			r.expect(topic.FromRevision(1), tc.log)
		}, topic.WithMaxCount(3), topic.WithMaxAge(time.Hour))
	}
	runBoth(t, "a request that arrives late has no effect", func(r *rig) {
		publish(r.T, r.mine, "a")
		late := make(chan func() error, 1)
		r.At(writes, recipetest.Hold(late))
		r.equal(publish(r.T, r.mine, "b"), int64(2))
		r.is((<-late)(), nil)
		r.expect(topic.FromOldest(), "1:a 2:b")
	})
	runBoth(t, "but not after trimming and compaction", func(r *rig) {
		publish(r.T, r.mine, "a")
		r.At(writes, recipetest.After(recipetest.LoseResponse, func() {
			r.publish("x y")
			r.compact()
		}))
		r.equal(results(begin(r.Context(), r.mine, "b")), "unknown")
	}, topic.WithMaxCount(1))
	run(t, "after a long pause on a busy topic", func(r *rig) {
		for range 2 {
			publish(r.T, r.mine, "a")
			r.publish("x y")
		}
		pass(time.Minute)
		r.compact()
		r.At(writes, recipetest.LoseRequest)
		r.equal(publish(r.T, r.mine, "b"), int64(7))
	}, topic.WithMaxCount(1))
}

func TestLostMessagesMeetAChangedStore(t *testing.T) {
	restored := func(advance bool) func(*rig) {
		return func(r *rig) { r.member.Replace(r.T, r.member.View(), restore.Options{AdvanceRevision: advance}) }
	}
	for _, tc := range []struct {
		name      string
		meanwhile func(*rig)
		// The number and error after a lost request, and how many messages the topic then has.
		seq, count int64
		err        error
	}{
		{"a restore", restored(true), 2, 2, nil},
		{"a restore that keeps the revision", restored(false), 2, 2, nil},
		{"a deleted topic", func(r *rig) { r.remove("t/") }, 1, 1, nil},
		{"a recreated topic", func(r *rig) { r.remove("t/"); r.publish("x y") }, 3, 3, nil},
		{"a full quota", func(r *rig) { r.setQuota(2) }, 0, 1, sdk.ErrQuotaExceeded},
		{"a full store", (*rig).fillStore, 0, 1, sdk.ErrNoSpace},
	} {
		runBoth(t, "a lost response and "+tc.name, func(r *rig) {
			publish(r.T, r.mine, "a")
			r.At(writes, recipetest.After(recipetest.LoseResponse, func() { tc.meanwhile(r) }))
			r.equal(publish(r.T, r.mine, "b"), int64(2))
		})
		runBoth(t, "a lost request and "+tc.name, func(r *rig) {
			publish(r.T, r.mine, "a")
			r.At(writes, recipetest.After(recipetest.LoseRequest, func() { tc.meanwhile(r) }))
			seq, err := r.mine.Publish(r.Context(), []byte("b"))
			r.is(err, tc.err)
			r.equal(seq, tc.seq)
			r.equal(r.count("t/log/"), tc.count)
			// In a full store, only the fence can end a request that may still arrive.
			r.equal(errors.Is(err, sdk.ErrUnknownOutcome), r.held && tc.name == "a full store")
		})
	}
}

func TestAPublisherContinuesAfterARestoreFromAnOldBackup(t *testing.T) {
	runBoth(t, "and resolves a lost response there", func(r *rig) {
		publish(r.T, r.mine, "a")
		backup := r.member.View()
		publish(r.T, r.mine, "b", "c")
		publish(r.T, r.mine, "d")
		r.member.Replace(r.T, backup, restore.Options{})
		pass(5 * time.Second)

		r.At(writes, recipetest.Pass, recipetest.LoseResponse)
		r.equal(publish(r.T, r.mine, "e"), int64(2))
		r.equal(publish(r.T, r.mine, "f"), int64(3))
		r.expect(topic.FromOldest(), "1:a 2:e 3:f")
	})
}

func TestAQuotaIsARefusal(t *testing.T) {
	runBoth(t, "for competing publishers", func(r *rig) {
		r.setQuota(30)
		var published atomic.Int64
		var all sync.WaitGroup
		for range 14 {
			to := topic.New(r.store, "t")
			all.Go(func() {
				for range 5 {
					_, err := to.Publish(r.Context(), nil)
					if err == nil {
						published.Add(1)
					} else if !errors.Is(err, sdk.ErrQuotaExceeded) || errors.Is(err, sdk.ErrUnknownOutcome) {
						r.Error(err)
					}
				}
			})
		}
		all.Wait()
		r.equal(published.Load(), int64(29))
		r.equal(r.count("t/log/"), int64(29))
	})
	runBoth(t, "but not of a publisher that trims, even after a lost request", func(r *rig) {
		r.setQuota(3)
		publish(r.T, r.mine, "a", "b")
		r.At(writes, recipetest.LoseRequest)
		publish(r.T, r.mine, "c")
		publish(r.T, r.mine, "d")
		r.expect(topic.FromOldest(), "3:c 4:d")
	}, topic.WithMaxCount(2))
	runBoth(t, "nor after a lost response while the topic fills", func(r *rig) {
		r.setQuota(4)
		publish(r.T, r.mine, "a")
		r.At(writes, recipetest.LoseResponse)
		for _, value := range []string{"b", "c", "d"} {
			publish(r.T, r.mine, value)
		}
		r.expect(topic.FromOldest(), "2:b 3:c 4:d")
	}, topic.WithMaxCount(3))
}

func TestACallerThatGivesUp(t *testing.T) {
	slowReply := recipetest.After(recipetest.Pass, func() { <-time.After(2 * time.Second) })
	publishBriefly := func(r *rig) (int64, error) {
		ctx, cancel := context.WithTimeout(r.Context(), 500*time.Millisecond)
		defer cancel()
		defer pass(3 * time.Second)
		began := time.Now()
		seq, err := r.mine.Publish(ctx, []byte("a"))
		r.equal(time.Since(began) <= 700*time.Millisecond, true)
		r.equal(errors.Is(err, context.Canceled), false)
		return seq, err
	}
	run(t, "learns that it has published", func(r *rig) {
		r.At(writes, slowReply)
		seq, err := publishBriefly(r)
		r.is(err, nil)
		r.equal(seq, int64(1))
	})
	run(t, "learns that it has not, and never will", func(r *rig) {
		r.At(writes, delayed(recipetest.Pass))
		_, err := publishBriefly(r)
		r.is(err, context.DeadlineExceeded)
		r.equal(errors.Is(err, sdk.ErrUnknownOutcome), false)
		r.equal(r.count("t/log/"), int64(0))
	})
	runBoth(t, "does not wait for a stalled cluster", func(r *rig) {
		r.At(writes, slowReply)
		if !r.held {
			r.At("Resolve", slowReply)
		}
		_, err := publishBriefly(r)
		r.is(err, context.DeadlineExceeded)
		r.is(err, sdk.ErrUnknownOutcome)
	})
}
