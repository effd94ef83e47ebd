package discovery_test

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// announce registers an instance until the test ends.
func announce(t *testing.T, c *sdk.Client, in discovery.Instance) *discovery.Announcement {
	t.Helper()
	a := must.Have(discovery.Announce(t.Context(), c, in))(t)
	t.Cleanup(func() { a.Close(t.Context()) })
	return a
}

// findMember returns the index of the cluster's leader or of a follower.
func findMember(t *testing.T, cluster *mustertest.Cluster, leader bool) int {
	c := cluster.Client()
	for i, endpoint := range cluster.Endpoints() {
		s := must.Have(pb.NewMaintenanceClient(must.Have(c.ConnTo(endpoint))(t)).Status(
			t.Context(), &pb.StatusRequest{},
		))(t)
		if (s.Leader == s.Header.MemberId) == leader {
			return i
		}
	}
	t.Fatal("no member has that role")
	return 0
}

func TestRegistrationGetsPastAFrozenMember(t *testing.T) {
	slot.Parallel(t)
	for role, leader := range map[string]bool{"follower": false, "leader": true} {
		t.Run(role, func(t *testing.T) {
			slot.Parallel(t)
			cluster := mustertest.Start(t, 3)
			frozen := findMember(t, cluster, leader)
			healthy := (frozen + 1) % 3
			reader := registry.New(registry.Config{
				Store: cluster.Open(sdk.Config{Endpoints: cluster.Endpoints()[healthy : healthy+1]}),
			})
			report := func(a *discovery.Announcement, ctx context.Context) error {
				return a.Report(ctx, discovery.StatusCritical, "no disk")
			}

			var calls []func()
			for _, tc := range []struct {
				id     string
				member int
				leads  bool
				call   func(*discovery.Announcement, context.Context) error
			}{
				{"drain", frozen, false, (*discovery.Announcement).Drain},
				{"drain-elsewhere", healthy, false, (*discovery.Announcement).Drain},
				{"report", frozen, false, report},
				{"close", frozen, false, (*discovery.Announcement).Close},
				{"leader-drain", frozen, true, (*discovery.Announcement).Drain},
				{"leader-close", frozen, true, (*discovery.Announcement).Close},
			} {
				// The client stays with the member to which it is connected.
				c := cluster.Open(sdk.Config{Endpoints: cluster.Endpoints()[tc.member : tc.member+1]})
				in := web(80)
				in.ID = tc.id
				var a *discovery.Announcement
				if tc.leads {
					a = announceLeader(t, campaign(t, openSession(t, c, time.Minute), tc.id), in)
				} else {
					a = announce(t, c, in)
				}
				if err := c.SetEndpoints(cluster.Endpoints()...); err != nil {
					t.Fatal(err)
				}

				calls = append(calls, func() {
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					began := time.Now()
					if err := tc.call(a, ctx); err != nil {
						t.Errorf("%s: %v", tc.id, err)
					}
					t.Logf("%s took %v", tc.id, time.Since(began))
					rec, there, err := reader.Get(t.Context(), registry.Ref(a.Ref()))
					serving := there && registry.Effective(&rec.Instance, rec.Health, nil, false).Serving()
					if err != nil || serving || there == strings.HasSuffix(tc.id, "close") {
						t.Errorf("%s: got %+v, %v; want the change to be stored", tc.id, rec, err)
					}
				})
			}

			cluster.Pause(frozen)
			defer cluster.Resume(frozen)
			var all sync.WaitGroup
			for _, call := range calls {
				all.Go(call)
			}
			all.Wait()
		})
	}
}

func TestDrainWaitsForASlowMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes atomic.Int32
		c := openFaulty(t, membertest.Open(t), time.Hour, map[string]fault{
			"Txn": func(_ context.Context, send func() error) error {
				writes.Add(1)
				time.Sleep(4 * time.Second)
				return send()
			},
		})
		a := announce(t, c, web(80))
		writes.Store(0)

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if err := a.Drain(ctx); err != nil || writes.Load() > 2 {
			t.Errorf("got %v after %d transactions; want none to be repeated", err, writes.Load())
		}
		a.Close(context.WithoutCancel(ctx))
	})
}

func TestReportWithoutADeadlineFailsInAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		var network membertest.Network
		network.Set("m:1", m)
		c := must.Have(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: network.Dial}))(t)
		t.Cleanup(func() { c.Close() })
		a := announce(t, c, web(80))

		network.Set("m:1", nil)
		began := time.Now()
		err := a.Report(t.Context(), discovery.StatusWarning, "slow disk")
		if !errors.Is(err, sdk.ErrUnavailable) || time.Since(began) > 5*time.Second {
			t.Errorf("got %v after %v; want ErrUnavailable within the client's timeout", err, time.Since(began))
		}

		network.Set("m:1", m)
		time.Sleep(5 * time.Second)
		rec, _, err := registry.New(registry.Config{Store: c}).Get(t.Context(), registry.Ref(a.Ref()))
		if rec.Health == nil || rec.Health.Reason != "slow disk" {
			t.Errorf("got %+v, %v; want the status to be written later", rec, err)
		}
	})
}

func TestDisplacedCopyLogsOnceAndReturns(t *testing.T) {
	out := program.NewOutput()
	defer log.SetFlags(log.Flags())
	defer log.SetOutput(log.Writer())
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(out, nil)))

	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		first := announce(t, c, web(80))
		must.Have(c.Delete(t.Context(), first.Ref().InstanceKey()))(t) // not a displacement
		time.Sleep(time.Minute)

		for round := 1; round <= 2; round++ {
			second := announce(t, c, web(81))
			time.Sleep(time.Minute)
			text := out.String()
			if strings.Count(text, "level=WARN") != round || !strings.Contains(text, "different ids") {
				t.Fatalf("got %q; want %d warnings with a remedy", text, round)
			}

			second.Close(t.Context())
			time.Sleep(time.Minute)
			if text := out.String(); strings.Count(text, "registered again") != round {
				t.Fatalf("got %q; want the first copy to return", text)
			}
		}
	})
}
