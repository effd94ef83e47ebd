package registry_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// fullStore is a real member with two instances of the service web: "a" on node "a" and "b" on node
// "b".
type fullStore struct {
	*sdk.Client
	t            *testing.T
	decodeMember *membertest.Member
	registry     *registry.Registry
	lease        int64
}

func webRef(id string) registry.Ref { return registry.Ref{NS: "default", Svc: "web", ID: id} }

func webInstance(id string) registry.Instance {
	return registry.Instance{
		Svc: "web", ID: id, Node: id, Owner: "test", Endpoints: []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}},
	}
}

func openFullStore(t *testing.T) *fullStore {
	s := &fullStore{t: t, decodeMember: membertest.Open(t)}
	s.Client = s.decodeMember.Client(t)
	s.registry = registry.New(registry.Config{Store: s.Client, Held: true, MaxOps: 6})
	lease, err := s.Grant(t.Context(), time.Hour)
	must.Do(s.t, err)
	s.lease = lease.ID
	must.Do(s.t, s.registry.Register(t.Context(), s.lease, registry.Registration{
		Instance: webInstance("a"),
	}, registry.Registration{Instance: webInstance("b")}))
	return s
}

func (s *fullStore) setQuota(bytes int64) {
	_, err := s.decodeMember.Propose(s.t.Context(), machine.SetSettings, machine.Settings{Quota: bytes}.Encode(), auth.Root, 0)
	must.Do(s.t, err)
}

// fill uses up the store's quota. If reserveToo is set, it also uses up the space that is reserved
// above the quota for essential writes.
func (s *fullStore) fill(reserveToo bool) {
	s.setQuota(1)
	for size := 32 << 10; reserveToo && size > 0; {
		if _, err := s.Put(s.t.Context(), registry.Prefix+"note/x",
			make([]byte, size)); errors.Is(err, sdk.ErrNoSpace) {
			size /= 4
		} else {
			must.Do(s.t, err)
		}
	}
}

// expect compares the effective statuses of all instances, written as "a:PASSING b:CRITICAL".
func (s *fullStore) expect(want string) {
	s.t.Helper()
	records, _, err := s.registry.List(s.t.Context(), "", "")
	must.Do(s.t, err)
	var got []string
	for _, r := range records {
		got = append(got, fmt.Sprintf("%s:%v", r.Ref.ID, registry.Effective(&r.Instance, r.Health, r.Override, false)))
	}
	if strings.Join(got, " ") != want {
		s.t.Errorf("the registry has %v, want %s", got, want)
	}
}

func (s *fullStore) setHealth(id string, status registry.Status) error {
	return s.registry.SetHealth(s.t.Context(), s.lease, map[registry.Ref]registry.Health{webRef(id): {Status: status}})
}

func TestFailuresAndDrainsTakeEffectAtAnyFillLevel(t *testing.T) {
	drain := registry.Override{Admin: registry.AdminDrain}
	for name, c := range map[string]struct {
		status string
		do     func(s *fullStore) error
	}{
		"failure": {"CRITICAL", func(s *fullStore) error { return s.setHealth("a", registry.StatusCritical) }},
		"drain by its owner": {"DRAINING", func(s *fullStore) error {
			in := webInstance("a")
			in.State = registry.StateDraining
			return s.registry.Register(s.t.Context(), s.lease, registry.Registration{Instance: in},
				registry.Registration{Instance: webInstance("b")})
		}},
		"override": {"DRAINING", func(s *fullStore) error {
			_, err := registry.SetOverride(s.t.Context(), s.Client, webRef("a"), drain, time.Hour)
			return err
		}},
		"node override": {"MAINTENANCE", func(s *fullStore) error {
			_, err := registry.SetNodeOverride(s.t.Context(), s.Client, "a",
				registry.Override{Admin: registry.AdminMaintenance}, time.Hour)
			return err
		}},
	} {
		t.Run(name+" within the reserve", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := openFullStore(t)
				s.fill(false)
				must.Do(s.t, c.do(s))
				s.expect("a:" + c.status + " b:PASSING")
			})
		})
		t.Run(name+" beyond the reserve", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := openFullStore(t)
				s.fill(true)
				if err := c.do(s); !errors.Is(err, registry.ErrRemoved) || !errors.Is(err, sdk.ErrNoSpace) {
					t.Errorf("got %v", err)
				}
				s.expect("b:PASSING")
			})
		})
	}
}

func TestFullStoreAcceptsRecoveriesDespiteRejectedInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFullStore(t)
		s.fill(false)
		var regs []registry.Registration
		for _, id := range []string{"new1", "new2", "new3", "a"} { // two batches
			regs = append(regs, registry.Registration{
				Instance: webInstance(id), Health: &registry.Health{Status: registry.StatusCritical},
			})
		}
		if err := s.registry.Register(t.Context(), s.lease,
			regs...); !errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, registry.ErrRemoved) {
			t.Errorf("got %v", err)
		}
		s.expect("a:CRITICAL b:PASSING")
		must.Do(s.t, s.setHealth("a", registry.StatusPassing))
		s.expect("a:PASSING b:PASSING")
	})
}

func TestExhaustedReserveKeepsServingInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFullStore(t)
		s.fill(true)
		_, weight := registry.SetOverride(t.Context(), s.Client, webRef("a"), registry.Override{Weight: 5}, time.Hour)
		stranger := webInstance("a")
		stranger.Owner, stranger.State = "another", registry.StateDraining
		for _, err := range []error{weight, s.setHealth("a", registry.StatusWarning)} {
			if !errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, registry.ErrRemoved) {
				t.Errorf("got %v", err)
			}
		}
		if err := s.registry.Register(t.Context(), 0,
			registry.Registration{Instance: stranger}); !errors.Is(err, registry.ErrConflict) {
			t.Errorf("another owner's drain: %v", err)
		}
		_, err := registry.SetOverride(t.Context(), s.Client, webRef("c"),
			registry.Override{Admin: registry.AdminDrain}, time.Hour)
		if !errors.Is(err, registry.ErrNotRegistered) {
			t.Errorf("the drain of an unknown instance: %v", err)
		}
		s.expect("a:PASSING b:PASSING")
	})
}

func TestDrainsEndAndInstancesAreRemovedAtAnyFillLevel(t *testing.T) {
	for _, reserveToo := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s, ctx, drain := openFullStore(t), t.Context(), registry.Override{Admin: registry.AdminDrain}
			_, err := registry.SetOverride(ctx, s.Client, webRef("a"), drain, time.Hour)
			must.Do(s.t, err)
			_, err = registry.SetNodeOverride(ctx, s.Client, "b", drain, time.Hour)
			must.Do(s.t, err)
			s.fill(reserveToo)
			for _, wantRev := range []bool{true, false} {
				r, err := registry.EndOverride(ctx, s.Client, webRef("a"), "me", "")
				if err != nil || (r.Rev != 0) != wantRev {
					t.Errorf("ending the drain: revision %d, %v", r.Rev, err)
				}
			}
			_, err = registry.EndNodeOverride(ctx, s.Client, "b", "me", "")
			must.Do(s.t, err)
			s.expect("a:PASSING b:PASSING")
			_, err = registry.Remove(ctx, s.Client, webRef("b"), "me", "")
			must.Do(s.t, err)
			s.expect("a:PASSING")
		})
	}
}

func TestAnnouncementReturnsWhenStoreHasRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFullStore(t)
		a, err := discovery.Announce(t.Context(), s.Client,
			discovery.Instance{Svc: "web", ID: "c", Endpoints: []discovery.Endpoint{{Addr: "10.0.0.1", Port: 80}}})
		must.Do(s.t, err)
		defer func() { must.Do(s.t, a.Close(t.Context())) }()
		s.fill(true)
		must.Do(s.t, a.Report(t.Context(), discovery.StatusCritical, "broken"))
		<-time.After(time.Minute)
		s.expect("a:PASSING b:PASSING")
		s.setQuota(1 << 30)
		<-time.After(10 * time.Second)
		s.expect("a:PASSING b:PASSING c:CRITICAL")
	})
}

func TestAnEvictionIsReportedOnceAndOtherLossesEveryTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := openFullStore(t), t.Context()
		losses := func() (got string) {
			info, err := s.TimeToLive(ctx, s.lease, true)
			must.Do(s.t, err)
			lost, err := s.registry.TakeLosses(ctx, s.lease, info.Keys)
			must.Do(s.t, err)
			for _, l := range lost {
				got += fmt.Sprintf("%s taken=%t;", l.Ref.ID, l.Now != nil)
			}
			return got
		}
		must.Do(s.t, s.registry.Evict(ctx, s.lease+1, webRef("a")))
		s.expect("a:PASSING b:PASSING")
		must.Do(s.t, s.registry.Evict(ctx, s.lease, webRef("a")))
		must.Do(s.t, s.registry.Register(ctx, 0, registry.Registration{Instance: webInstance("a")}))
		_, err := registry.Remove(ctx, s.Client, webRef("b"), "", "")
		must.Do(s.t, err)
		if got, want := losses(), "a taken=true;b taken=false;"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		_, err = registry.Remove(ctx, s.Client, webRef("a"), "", "")
		must.Do(s.t, err)
		for _, want := range []string{"a taken=false;b taken=false;", "b taken=false;", "b taken=false;"} {
			if got := losses(); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		must.Do(s.t, s.registry.Register(ctx, 0, registry.Registration{Instance: webInstance("a")}))

		must.Do(s.t, s.registry.Register(ctx, s.lease, registry.Registration{Instance: webInstance("b")}))
		s.fill(true)
		must.Do(s.t, s.registry.Evict(ctx, s.lease, webRef("b")))
		s.expect("a:PASSING")
	})
}

func TestDrainOfAStoppedInstanceCanBeExtended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openFullStore(t)
		drain := func(id string, d time.Duration) error {
			_, err := registry.SetOverride(t.Context(), s.Client, webRef(id),
				registry.Override{Admin: registry.AdminDrain}, d)
			return err
		}
		must.Do(s.t, drain("a", time.Minute))
		must.Do(s.t, s.registry.Deregister(t.Context(), s.lease, webRef("a"), webRef("b")))
		must.Do(s.t, drain("a", time.Hour))

		_, weight := registry.SetOverride(t.Context(), s.Client, webRef("a"), registry.Override{Weight: 5}, time.Hour)
		for name, err := range map[string]error{
			"a weight": weight, "never drained": drain("b", time.Hour), "mistyped": drain("c", time.Hour),
		} {
			if !errors.Is(err, registry.ErrNotRegistered) {
				t.Errorf("%s: got %v, want ErrNotRegistered", name, err)
			}
		}

		s.fill(false)
		must.Do(s.t, drain("a", 2*time.Hour))
		s.fill(true)
		if err := drain("a", 3*time.Hour); !errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, registry.ErrRemoved) {
			t.Errorf("with an exhausted reserve: got %v, want ErrNoSpace", err)
		}
	})
}
