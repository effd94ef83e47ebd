package config_test

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
)

func TestAGoodValueIsAppliedOnceAndInStages(t *testing.T) {
	withRig(t, 8, func(r *rig) {
		stages := r.stages()
		result := must.Get(r.publish(rate2))
		r.want("stages", *stages, "[0 1 3 5 7 8]")
		r.wantApplied("[1 2]" + strings.Repeat(" [1 2]", 7))

		<-time.After(time.Second)
		s := r.status()
		r.want("readers of the stored value", len(s.Using(result.Revision)), "8")
		r.want("unchanged", must.Get(r.publish(rate2)).Unchanged, "true")
		r.want("writes for the same value", r.status().Revision-s.Revision, "0")
	})
}

func TestAnInvalidValueIsUsedByNoReader(t *testing.T) {
	withRig(t, 2, func(r *rig) {
		r.wantWithdrawn(`{"Rate":2,}`, "r0 refused it: invalid character")
		r.wantWithdrawn(`{"Rtae":2}`, `unknown field "Rtae"`)
		r.wantWithdrawn(rate2+"}", "after top-level value")
		r.wantWithdrawn("", "unexpected end")
		r.wantApplied("[1] [1]")
	})
}

func TestPublishChecksItsInputBeforeItWrites(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		before := r.status().Revision
		_, err := r.publish(rate2)
		r.wantErr(err, rollout.ErrNoReaders)
		_, err = rollout.Publish(r.Context(), r.client, "missing", nil, r.options)
		r.wantErr(err, rollout.ErrNoKey)
		_, err = rollout.Abort(r.Context(), r.client, key, r.options)
		r.wantErr(err, rollout.ErrNoRollout)
		r.want("writes", r.status().Revision-before, "0")
	})
}

func TestAValueAboveTheLimitReachesNoReader(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		before := r.status().Revision
		largest := rate2 + strings.Repeat(" ", configrecord.MaxValue-len(rate2))
		_, err := r.publish(largest + " ")
		r.wantErr(err, rollout.ErrTooLarge)
		r.want("writes", r.status().Revision-before, "0")
		must.Get(r.publish(largest))
	})
}

func TestALateRefusalIsWithdrawnInStages(t *testing.T) {
	withRig(t, 3, func(r *rig) {
		r.open(r.client, refuseRate2)
		stages := r.stages()
		result := r.wantWithdrawn(rate2, "r3 refused it: too high")
		r.want("stages", *stages, "[0 1 2 3 2 1 0]")
		r.want("result", []int{result.Used, result.Readers, len(result.Unconfirmed)}, "[3 4 0]")
		r.wantApplied("[1 2 1] [1 2 1] [1 2 1] [1]")
	})
}

func TestAnInterruptedRolloutResumesOnlyWithItsValue(t *testing.T) {
	withRig(t, 3, func(r *rig) {
		r.interrupt(2)
		<-time.After(3 * time.Minute)
		r.want("abandoned", r.status().Abandoned(time.Now()), "true")
		for _, other := range []string{rate1, rate3} {
			_, err := r.publish(other)
			r.wantErr(err, rollout.ErrBusy)
		}

		r.want("resumed", must.Get(r.publish(rate2)).Resumed, "true")
		r.wantApplied("[1 2] [1 2] [1 2]")
	})
}

func TestAnInterruptedWithdrawalEndsBeforeTheNextRollout(t *testing.T) {
	withRig(t, 3, func(r *rig) {
		r.interrupt(3)
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		r.when(2, cancel)
		_, err := rollout.Abort(ctx, r.client, key, r.options)
		r.wantErr(err, context.Canceled)
		r.wantApplied("[1 2] [1 2] [1 2 1]")

		must.Get(r.publish(rate3))
		r.wantApplied("[1 2 1 3] [1 2 1 3] [1 2 1 3]")
	})
}

func TestAPutWins(t *testing.T) {
	withRig(t, 2, func(r *rig) {
		r.when(1, func() { r.put(rate3) })
		_, err := r.publish(rate2)
		r.wantErr(err, rollout.ErrSuperseded)
		r.wantApplied("[1 2 3] [1 3]")
		r.want("leftover offer", r.status().Ignored, "<nil>")
	})
}

func TestARolloutWaitsForAReaderThatIsStillApplying(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		r.open(r.client, slowRate2(3*time.Minute))
		r.options.Progress = func(s rollout.Status) { r.want("abandoned", s.Abandoned(time.Now()), "false") }
		must.Get(r.publish(rate2))
		r.wantApplied("[1 2]")
	})
}

func TestAHungReaderDoesNotBlockAWithdrawal(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		r.open(r.client, slowRate2(3*time.Minute))
		r.options.Timeout = time.Minute
		result := r.wantWithdrawn(rate2, "r1 did not answer")
		r.want("unconfirmed", len(result.Unconfirmed), "1")
		r.wantApplied("[1 2 1] [1]")

		<-time.After(3 * time.Minute)
		r.wantApplied("[1 2 1] [1 2 1]")
	})
}

func TestALostReaderFailsTheRolloutAndItsSuccessorGetsNoOffer(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		connect := r.openRemote()
		r.when(1, func() {
			connect(nil)
			r.open(r.client, nil)
		})
		began := time.Now()
		r.wantWithdrawn(rate2, "r0 stopped or lost contact")
		r.want("failed within the TTL", time.Since(began) < 12*time.Second, "true")
		r.wantApplied("[1 2] [1]")

		connect(r.member)
		<-time.After(30 * time.Second)
		r.wantApplied("[1 2 1] [1]")
		r.want("readers", len(r.status().Readers), "2")
	})
}

func TestADeadReaderThatWasNotAdmittedIsSkipped(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		first := r.openRemote()
		r.open(r.client, nil)
		third := r.openRemote()
		first(nil)
		r.when(1, func() { third(nil) })
		must.Get(r.publish(rate2))
		r.wantApplied("[1] [1 2] [1]")
	})
}

func TestARolloutEndsAlthoughReadersKeepJoining(t *testing.T) {
	withRig(t, 2, func(r *rig) {
		var step int64
		r.options.Progress = func(s rollout.Status) {
			if s.Offer != nil && s.Offer.Step != step {
				step = s.Offer.Step
				r.open(r.client, nil)
			}
		}
		r.want("readers that took part", must.Get(r.publish(rate2)).Readers, "2")
		<-time.After(time.Second)
		r.wantApplied("[1 2]" + strings.Repeat(" [1 2]", len(r.readers)-1))
	})
}

func TestALossWithoutAPublisherFailsTheResumedRollout(t *testing.T) {
	withRig(t, 3, func(r *rig) {
		r.interrupt(2)
		r.readers[0].Close()
		r.open(r.client, nil)
		result := r.wantWithdrawn(rate2, "a reader stopped")
		r.want("result", []any{result.Used, result.Readers, result.Left}, "[2 3 [an unknown reader]]")
		r.wantApplied("[1 2] [1 2 1] [1] [1]")
	})
}

func TestALossJustBeforeTheCommitPreventsIt(t *testing.T) {
	withRig(t, 2, func(r *rig) {
		r.atCommit(recipetest.Before(r.readers[1].Close))
		r.wantWithdrawn(rate2, "r1 stopped")
	})
}

func TestALossThatTheCommitCannotCompareIsReported(t *testing.T) {
	withRig(t, 101, func(r *rig) {
		r.options.Pause = 0
		r.atCommit(recipetest.Before(r.readers[100].Close))
		r.want("unconfirmed", len(must.Get(r.publish(rate2)).Unconfirmed), "1")
	})
}

func TestACommitWithoutAResponseIsLookedUp(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		r.atCommit(recipetest.LoseRequest, recipetest.LoseResponse)
		must.Get(r.publish(rate2))
		r.want("version", must.Get(r.client.Get(r.Context(), key)).KVs[0].Version, "2")
	})
}

func TestACommitThatCannotBeLookedUpIsUnknown(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		r.atCommit(recipetest.After(recipetest.LoseResponse, func() { r.put(rate3) }))
		_, err := r.publish(rate2)
		r.wantErr(err, rollout.ErrSuperseded)
		r.wantErr(err, sdk.ErrUnknownOutcome)
		r.wantApplied("[1 2 3]")
	})
}

func TestAFullStoreEndsTheRollout(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		wire := r.atCommit(recipetest.Full)
		r.wantWithdrawn(rate2, "the cluster rejected a write")

		r.when(1, func() { wire.At("put "+configrecord.Offers, recipetest.Full, recipetest.Full) })
		r.wantWithdrawn(rate3, "the cluster rejected a write")
		<-time.After(time.Second)
		r.wantApplied("[1 2 1 3 1]")
	})
}

func TestARolloutSurvivesARestartOfTheCluster(t *testing.T) {
	withRig(t, 2, func(r *rig) {
		r.when(1, func() { r.member.Restart(r.T) })
		must.Get(r.publish(rate2))
		r.wantApplied("[1 2] [1 2]")
	})
}

// This test needs the real binary, because the responses of an in-memory member have no cluster ID.
func TestARestoreThatKeepsRevisionsRevivesNoOffer(t *testing.T) {
	m := cluster.NewServer(t, must.Get(cluster.Build(t.TempDir())), cluster.Loopback, "m")
	m.Start(t)
	ctl := func(args ...string) {
		cmd := exec.CommandContext(t.Context(), m.Program, append([]string{"ctl"}, args...)...)
		cmd.Env = []string{"HOME=" + t.TempDir()}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	await := func(what string, cond func() bool) {
		cluster.Eventually(t, time.Minute, 20*time.Millisecond, what, cond)
	}

	c := must.Get(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{m.Client}}))
	t.Cleanup(func() { c.Close() })
	r := &rig{T: t, client: c, publisher: c, applied: make(map[int][]int)}
	r.put(rate1)
	r.open(c, nil)
	await("the reader to join", func() bool { return len(r.status().Readers) == 1 })
	r.interrupt(1)
	before := r.status()

	file := filepath.Join(t.TempDir(), "backup.db")
	ctl("--endpoints", m.Client, "snapshot", "save", file)
	m.Stop(t)
	m.Dir += "-restored"
	ctl("snapshot", "restore", file, "--data-dir", m.Dir, "--name", m.Name, "--bump-revision=0",
		"--initial-advertise-peer-urls", "http://"+m.Peer)
	m.Start(t)

	await("the reader to return", func() bool { return r.readers[0].Get().Rate == 1 })
	s := r.status()
	r.want("same revision, and ignored", s.Stored.Equal(before.Stored) && s.Ignored != nil, "true")
	r.want("resumed", must.Get(r.publish(rate2)).Resumed, "false")
}

func TestACopyOfAWithdrawnOfferReachesNoReader(t *testing.T) {
	withRig(t, 2, func(r *rig) {
		r.interrupt(1)
		record := must.Get(r.client.Get(r.Context(), configrecord.OfferKey(key))).KVs[0]
		must.Get(rollout.Abort(r.Context(), r.client, key, r.options))

		must.Get(r.client.Put(r.Context(), record.Key, record.Value))
		<-time.After(time.Second)
		r.wantApplied("[1 2 1] [1]")
		must.Get(r.publish(rate3))
		r.wantApplied("[1 2 1 3] [1 3]")
	})
}

func TestAMalformedReportIsSilentUnlessItHasNoLease(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		record := configrecord.ReportPrefix(key) + "x"
		lease := must.Get(r.client.Grant(r.Context(), time.Hour))
		must.Get(r.client.Put(r.Context(), record, []byte("{"), sdk.WithLease(lease.ID)))
		r.options.Timeout = 20 * time.Second
		r.wantWithdrawn(rate2, "the malformed report")

		must.Get(r.client.Put(r.Context(), record, []byte("{")))
		must.Get(r.publish(rate2))
	})
}

func TestAMalformedOfferIsReplacedButANewerFormatIsNot(t *testing.T) {
	withRig(t, 1, func(r *rig) {
		must.Get(r.client.Put(r.Context(), configrecord.OfferKey(key), []byte(`{"v":2,"value":1}`)))
		_, err := r.publish(rate2)
		r.wantErr(err, rollout.ErrBusy)

		must.Get(r.client.Put(r.Context(), configrecord.OfferKey(key), []byte("{")))
		must.Get(r.publish(rate2))
	})
}

func TestStatusAndPublishNeedAccessToTheKey(t *testing.T) {
	withRig(t, 0, func(r *rig) {
		r.client = r.member.EnableAuth(r.T, "ci")
		r.open(r.client, nil)
		membertest.Grant(r.T, r.client, "ci", authpb.Permission_READWRITE, configrecord.Root)
		r.publisher = r.member.Login(r.T, "ci")
		_, err := rollout.Read(r.Context(), r.publisher, key)
		r.wantErr(err, sdk.ErrPermissionDenied)

		membertest.Grant(r.T, r.client, "ci", authpb.Permission_READ, key)
		_, err = r.publish(rate2)
		r.wantErr(err, sdk.ErrPermissionDenied)
		r.wantApplied("[1]")
	})
}
