package discovery_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func web(port uint32) discovery.Instance {
	return discovery.Instance{ID: "a", Svc: "web", Endpoints: []discovery.Endpoint{{Name: "http", Addr: "10.0.0.7", Port: port}}}
}

// awaitRecord waits until the record satisfies the predicate.
func awaitRecord(
	t *testing.T, c *sdk.Client, what string, as func(rec registry.Record, there bool) bool,
) registry.Record {
	t.Helper()
	r := registry.New(registry.Config{Store: c})
	ref := registry.Ref{NS: "default", Svc: "web", ID: "a"}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, err := range c.Watch(ctx, registry.Prefix, sdk.WithPrefix(), sdk.WithCreatedNotify()) {
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		rec, there, err := r.Get(ctx, ref)
		if err != nil {
			t.Fatal(err)
		}
		if as(rec, there) {
			return rec
		}
	}
	return registry.Record{}
}

func TestAnnounceRestoresLostRecord(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1)
	c := cluster.Client()
	a, err := discovery.Announce(t.Context(), c, web(80), sdk.WithTTL(2*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	there := func(_ registry.Record, there bool) bool { return there }
	first := awaitRecord(t, c, "registered", there)
	if _, err := c.Delete(t.Context(), a.Ref().InstanceKey()); err != nil {
		t.Fatal(err)
	}
	awaitRecord(t, c, "deleted by hand", there)
	if err := c.Revoke(t.Context(), first.Lease); err != nil {
		t.Fatal(err)
	}
	second := awaitRecord(t, c, "lease revoked", there)
	if second.Lease == first.Lease {
		t.Error("it is back under a lease that was revoked")
	}

	cluster.Kill(0)
	failing, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := a.Report(failing, discovery.StatusWarning, "slow disk"); err == nil {
		t.Error("Report succeeded although the store is unreachable")
	}
	<-time.After(3 * time.Second) // longer than the session's TTL
	cluster.Restart(0)
	awaitRecord(t, c, "store away for longer than the lease lives", func(rec registry.Record, there bool) bool {
		return there && rec.Lease != second.Lease && rec.Health != nil && rec.Health.Reason == "slow disk"
	})

	// A second process with the same ID takes the record over.
	b, err := discovery.Announce(t.Context(), c, web(81))
	if err != nil {
		t.Fatal(err)
	}
	if err := a.Report(t.Context(), discovery.StatusPassing, ""); !errors.Is(err, discovery.ErrConflict) {
		t.Errorf("the earlier one's report: %v; want ErrConflict", err)
	}
	if err := a.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if err := b.Drain(t.Context()); err != nil {
		t.Error(err)
	}
	awaitRecord(t, c, "drained", func(rec registry.Record, there bool) bool {
		return there && rec.Instance.Endpoints[0].Port == 81 && rec.Instance.State == registry.StateDraining
	})
	if err := b.Close(t.Context()); err != nil {
		t.Error(err)
	}
	awaitRecord(t, c, "closed", func(_ registry.Record, there bool) bool { return !there })
}

func TestAnnounceFillsMissingAddressAndRejectsInvalidOne(t *testing.T) {
	slot.Parallel(t)
	c := mustertest.Start(t, 1).Client()
	in := web(80)
	in.Endpoints[0].Addr = "0.0.0.0"
	if _, err := discovery.Announce(t.Context(), c, in); !errors.Is(err, discovery.ErrInvalid) {
		t.Errorf("got %v; want ErrInvalid", err)
	}

	in.Endpoints[0].Addr = ""
	a, err := discovery.Announce(t.Context(), c, in)
	if err != nil {
		t.Fatal(err)
	}
	awaitRecord(t, c, "this machine's address is found", func(rec registry.Record, there bool) bool {
		return there && rec.Instance.Endpoints[0].Addr == "127.0.0.1" // all members are on loopback
	})
	if err := a.Close(t.Context()); err != nil {
		t.Error(err)
	}
}
