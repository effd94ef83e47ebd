package backup

import (
	"errors"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestRestartResumesTheTimeline(t *testing.T) {
	simulate(t, func(f *fixture) {
		first := f.start()
		lease, last := f.record().Lease, f.put("just before the stop")
		first.stop()
		f.archives(0, last)

		missed := f.put("while no runner ran")
		f.member.Restart(f.T)
		f.start()
		f.archives(0, missed)
		f.wantTimelines(1)
		if c, r := f.catalog(), f.record(); len(c.Timelines[0].Bases) != 1 || r.Lease == lease || r.Verified.IsZero() || !r.FailingSince.IsZero() {
			f.Errorf("bases %v, record %+v; the earlier lease was %d", c.Timelines[0].Bases, r, lease)
		}
	})
}

func TestIdleClusterUploadsAndWritesNothing(t *testing.T) {
	simulate(t, func(f *fixture) {
		p, standby := f.start(), f.launch()
		time.Sleep(DefaultInterval + time.Second)
		puts, revision := f.store.puts.Load(), f.member.View().KV.Rev()
		time.Sleep(time.Minute)
		if got := f.member.View().KV.Rev(); got != revision {
			f.Errorf("the revision went from %d to %d", revision, got)
		}

		// The record learns of a verification made elsewhere, and that write starts no segment.
		verified := f.record().Verified
		must.Do(f, f.verify())
		f.within(30*time.Second, "the record has the verification", func() bool { return f.record().Verified.After(verified) })
		time.Sleep(2 * DefaultInterval)
		if got := f.store.puts.Load() - puts; got != 0 || p.metric("lag_seconds") != 0 || p.metric("failures_total")+standby.metric("failures_total") != 0 {
			f.Errorf("%d uploads, lag %v, %v failures", got, p.metric("lag_seconds"), p.metric("failures_total"))
		}
	})
}

func TestStandbyTakesOver(t *testing.T) {
	simulate(t, func(f *fixture) {
		first, wire := f.start(), &cable{member: f.member}
		second := f.launch(through(wire))
		f.within(5*time.Second, "the second runner stands by", func() bool { return second.logged("standing by") == 1 })
		first.stop()
		f.within(time.Second, "it takes over after a clean stop", func() bool { return second.metric("active") == 1 })

		third := f.launch(func(cfg *Config) { cfg.Host = "third" })
		f.archives(12*time.Second, f.put("for the second"))
		wire.frozen.Store(true)
		revision := f.put("for the third")
		f.archives(4500*time.Millisecond, revision)
		f.within(13*time.Second, "the third takes over from a silent one", func() bool { return f.record().Host == "third" })

		wire.frozen.Store(false)
		f.within(time.Minute, "the second yields", func() bool { return second.metric("active") == 0 })
		f.wantTimelines(1)
		if err := f.verify(); err != nil || third.metric("active") != 1 {
			f.Errorf("verification: %v; the third runner is active: %v", err, third.metric("active"))
		}
	})
}

func TestStandbyReplacesAFailingRunner(t *testing.T) {
	simulate(t, func(f *fixture) {
		first, other := f.start(), &store{memory: f.store.memory}
		second := f.launch(func(cfg *Config) { cfg.Store, cfg.Host = other, "second" })
		time.Sleep(30 * time.Second)
		if second.logged("backing up") != 0 {
			f.Fatal("the standby worked beside a healthy runner")
		}
		f.store.fail("put", errOutage)
		other.fail("put", errOutage)
		revision := f.put("stuck")
		time.Sleep(time.Minute)
		if writes := f.member.View().KV.Rev() - revision; writes != 1 {
			f.Errorf("%d writes while neither runner could upload", writes)
		}
		other.heal()
		f.archives(5*time.Second, revision)
		f.within(30*time.Second, "the second runner has taken over", func() bool {
			r := f.record()
			return r.Host == "second" && r.FailingSince.IsZero() && first.metric("active") == 0
		})
		f.wantTimelines(1)
	})
}

func TestFullClusterIsBackedUpWithoutTheLock(t *testing.T) {
	simulate(t, func(f *fixture) {
		revision := f.put("before")
		must.Have(f.client.Put(f.Context(), "other", nil))(f)
		alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: f.member.View().Members[0].ID}
		maintenance := pb.NewMaintenanceClient(f.client.Conn())
		must.Have(maintenance.Alarm(f.Context(), alarm))(f)
		first := f.launch()
		f.within(10*time.Second, "the first runner has a base", func() bool { return first.logged("took a base") == 1 })
		second := f.launch(func(cfg *Config) { cfg.Interval = 3 * time.Second })
		f.within(10*time.Second, "both runners work", func() bool { return second.logged("resuming") == 1 })
		must.Have(f.client.Delete(f.Context(), "other"))(f)
		f.archives(12*time.Second, revision+2)
		if r := f.record(); r.Lease != 0 {
			f.Fatalf("the full cluster accepted the record %+v", r)
		}

		alarm.Action = pb.AlarmRequest_DEACTIVATE
		must.Have(maintenance.Alarm(f.Context(), alarm))(f)
		f.within(30*time.Second, "one runner has the lock", func() bool {
			return f.record().Lease != 0 && first.metric("active")+second.metric("active") == 1
		})
		f.archives(12*time.Second, f.put("after"))
		if r := f.record(); r.Sharing != "" {
			f.Errorf("a second runner of the cluster was reported: %s", r.Sharing)
		}
		f.wantTimelines(1)
		must.Do(f, f.verify())
	})
}

func TestFrozenMemberIsLeftAndTheBufferUploaded(t *testing.T) {
	simulate(t, func(f *fixture) {
		cables := []*cable{{member: f.member}, {member: f.member}}
		p := f.start(through(cables...))
		followed := 0
		if p.logged("endpoint=m1:1") > 0 {
			followed = 1
		}
		buffered := f.put("buffered")
		time.Sleep(time.Second)
		cables[followed].frozen.Store(true)
		later := f.put("later")
		f.archives(4*time.Second, buffered)
		f.archives(12*time.Second, later)
		f.wantTimelines(1)
	})
}

func TestRestoredClusterGetsANewTimelineAndRecord(t *testing.T) {
	simulate(t, func(f *fixture) {
		p := f.start()
		old, backup := f.record(), f.member.View()
		f.archives(12*time.Second, f.put("lost in the restore"))
		f.member.Replace(f.T, backup, restore.Options{})
		f.within(10*time.Second, "the new timeline has a base", func() bool { return p.logged("took a base") == 2 })
		f.within(15*time.Second, "the record has a new lease", func() bool { return f.record().Lease != old.Lease })
		f.put("restored")
		p.stop()
		f.wantTimelines(2)
		c := f.catalog()
		f.restores(moment.Moment{}, c.Timelines[0].Name, "lost in the restore")
		f.restores(moment.Moment{}, c.Timelines[1].Name, "restored")
		if c.Timelines[1].History != f.member.View().History || p.metric("timelines_started_total") != 2 {
			f.Errorf("timeline %s; %v were started", c.Timelines[1].Name, p.metric("timelines_started_total"))
		}
	})
}

func TestClonedClusterGetsItsOwnTimeline(t *testing.T) {
	// With a pause, the original is ahead before the clone starts. Without, both resume the timeline.
	for name, pause := range map[string]time.Duration{"later": time.Second, "at once": 0} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.start().stop()
				time.Sleep(time.Second) // timelines of the same second sort by their random suffix
				clone := f.member.Clone(f.T)
				slow := &store{memory: f.store.memory}
				if pause == 0 {
					slow.fail("put", errOutage)
				}
				original := f.launch(func(cfg *Config) { cfg.Store = slow })
				time.Sleep(pause)
				cloned := f.launch(through(&cable{member: clone}))
				time.Sleep(time.Second)
				slow.heal()
				f.within(time.Minute, "there is another timeline", func() bool { return len(f.catalog().Intervals()) > 1 })
				time.Sleep(2 * reviewInterval)

				f.put("original")
				must.Have(clone.Client(f.T).Put(f.Context(), "k", []byte("clone")))(f)
				original.stop()
				cloned.stop()
				timelines := f.catalog().Timelines
				if n := len(timelines); n > 3 {
					f.Fatalf("%d timelines", n)
				}
				for want, p := range map[string]*process{"original": original, "clone": cloned} {
					for _, timeline := range slices.Backward(timelines) {
						if p.logged("timeline="+timeline.Name) > 0 {
							f.restores(moment.Moment{}, timeline.Name, want)
							break
						}
					}
				}
			})
		})
	}
}

func TestEndpointOfAnotherClusterIsIgnored(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start().stop()
		own := &cable{member: f.member}
		p := f.start(through(&cable{member: membertest.Open(f.T)}, own))
		own.frozen.Store(true)
		revision := f.put("while unreachable")
		time.Sleep(binding.SuccessorDelay + 5*time.Second)
		own.frozen.Store(false)
		f.archives(time.Minute, revision)
		f.wantTimelines(1)
		if p.logged("belongs to another cluster") == 0 {
			f.Error("the wrong endpoint was not logged")
		}
	})
}

func TestReleasedLogStartsOneTimelineAndLeavesAGap(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.start().stop()
		var missed int64
		for range 4 {
			missed = f.put(strings.Repeat("x", 600<<10))
			f.member.Restart(f.T)
			must.Have(f.client.Get(f.Context(), "k"))(f)
		}
		f.put("small")
		f.store.fail("put", errOutage)
		p := f.launch()
		time.Sleep(10 * time.Second)
		f.member.Restart(f.T)
		time.Sleep(10 * time.Second)
		f.store.heal()
		f.archives(20*time.Second, f.put("after the gap"))
		f.wantTimelines(2)
		_, err := f.catalog().Plan(moment.Moment{Revision: missed}, "")
		if !errors.Is(err, archive.ErrGap) || p.logged("the archive has a gap") != 1 {
			f.Errorf("a revision in the gap: %v", err)
		}
	})
}

func TestRunnerNeedsOnlyTheRole(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.client = f.member.EnableAuth(f.T, "runner", "plain")
		must.Do(f, source.CreateRole(f.Context(), f.client.Conn()))
		must.Have(pb.NewAuthClient(f.client.Conn()).UserGrantRole(
			f.Context(), &pb.AuthUserGrantRoleRequest{User: "runner", Role: source.Role},
		))(f)
		as := func(user, password string) func(*Config) {
			return func(cfg *Config) { cfg.Cluster.Username, cfg.Cluster.Password = user, password }
		}
		for want, option := range map[string]func(*Config){
			"create-role": as("plain", membertest.Password), "--password-file": as("runner", "wrong"), "--enroll-file": as("", ""),
		} {
			p := f.launch(option)
			<-p.done
			if p.err == nil || !strings.Contains(p.err.Error(), want) {
				f.Errorf("got %v, want a remedy with %s", p.err, want)
			}
		}

		f.start(as("runner", membertest.Password))
		if f.record().Lease == 0 {
			f.Error("the runner wrote no record")
		}
		runner := f.member.Login(f.T, "runner")
		for _, key := range []string{"k", "/muster/v1/x", strings.TrimSuffix(backupstatus.Prefix, "/")} {
			if _, err := runner.Put(f.Context(), key, nil); !errors.Is(err, sdk.ErrPermissionDenied) {
				f.Errorf("the role writes %s: %v", key, err)
			}
		}
	})
}

func TestUnwritableDestinationFailsTheStart(t *testing.T) {
	simulate(t, func(f *fixture) {
		for _, state := range []string{"new", "existing"} {
			f.store.fail("put", fs.ErrPermission)
			began, p := time.Now(), f.launch()
			<-p.done
			if !errors.Is(p.err, fs.ErrPermission) || time.Since(began) > 2*time.Second {
				f.Errorf("%s archive: %v after %v", state, p.err, time.Since(began))
			}
			f.store.heal()
			f.start().stop()
		}
	})
}

func TestUnreachableClusterAndStorageAreRetriedAtTheStart(t *testing.T) {
	simulate(t, func(f *fixture) {
		wire, ready := &cable{member: f.member}, make(chan struct{})
		wire.frozen.Store(true)
		f.store.fail("", errOutage)
		p := f.launch(through(wire), func(cfg *Config) { cfg.Ready = func() { close(ready) } })
		<-ready
		time.Sleep(20 * time.Second)
		f.store.heal()
		time.Sleep(20 * time.Second)
		wire.frozen.Store(false)
		f.within(time.Minute, "the runner has a base", func() bool { return p.logged("took a base") == 1 })
		f.archives(12*time.Second, f.put("reached"))
	})
}
