package sweep

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

func TestSweepTellsAnAccidentFromADeregistration(t *testing.T) {
	type step func(f *fixture, lease int64)
	ref := registry.Ref{NS: "default", Svc: "web", ID: "h1"}
	maintained := func(in *registry.Instance) { in.Epoch = 1 }
	deregister := func(c removal.Cause) step {
		return func(f *fixture, l int64) {
			f.ok(registry.New(registry.Config{Store: f.client}).DeregisterBecause(f.Context(), c, l, ref))
		}
	}
	deletePrefix := func(prefix string) step {
		return func(f *fixture, _ int64) { f.done(f.client.Delete(f.Context(), prefix, sdk.WithPrefix())) }
	}
	inTxn := func(op sdk.Op) step {
		return func(f *fixture, _ int64) { f.done(f.client.Txn(f.Context(), sdk.Txn{Then: []sdk.Op{op}})) }
	}
	var (
		deleteKey step = func(f *fixture, _ int64) { f.remove(ref.InstanceKey()) }
		byHand    step = func(f *fixture, _ int64) { f.register("web", "h1", 0) }
		drain     step = func(f *fixture, l int64) { f.register("web", "h1", l, maintained, draining) }
		restart   step = func(f *fixture, l int64) { f.register("web", "h1", l, maintained) }
		operator  step = func(f *fixture, _ int64) { f.done(registry.Remove(f.Context(), f.client, ref, "ann", "")) }
	)
	for name, c := range map[string]struct {
		steps []step
		cause string // empty if the service has not vanished
	}{
		"deregistered":                {[]step{deregister(removal.Deregistered)}, ""},
		"deregistered by an operator": {[]step{operator}, ""},
		"lapsed":                      {[]step{deregister(removal.ChecksFailed)}, hostrecord.CauseChecksFailed},
		"crashed":                     {[]step{deregister(removal.Crashed)}, hostrecord.CauseCrashed},
		"crashed and restarted":       {[]step{deregister(removal.Crashed), restart}, ""},
		"crashed while draining":      {[]step{drain, deregister(removal.Crashed)}, ""},
		"key deleted":                 {[]step{deleteKey}, hostrecord.CauseDeleted},
		"key deleted in a txn":        {[]step{inTxn(sdk.OpDelete(ref.InstanceKey()))}, hostrecord.CauseDeleted},
		"prefix deleted in a txn": {
			[]step{inTxn(sdk.OpDelete(registry.Prefix, sdk.WithPrefix()))}, hostrecord.CauseDeleted,
		},
		"host record deleted too": {[]step{deletePrefix("/muster/")}, hostrecord.CauseDeleted},
		"by hand, key deleted":    {[]step{byHand, deleteKey}, ""},
		"by hand, prefix deleted": {[]step{byHand, deletePrefix(instancePrefix)}, hostrecord.CauseDeleted},
	} {
		t.Run(name, func(t *testing.T) {
			testSweep(t, func(f *fixture) {
				lease := f.keptLease()
				f.record("h1", hostrecord.Host{Lease: lease, Epoch: 1})
				restart(f, lease)
				for _, step := range c.steps {
					f.run(roundEvery)
					step(f, lease)
				}
				f.run(time.Second)
				f.newLeader()
				f.wantIdle()
				if c.cause == "" {
					f.wantKeys(hostrecord.VanishedPrefix, "")
				} else if got := readRecord[hostrecord.Vanished](f, hostrecord.VanishedKey("default", "web")); got.Cause != c.cause || got.Node != "h1" {
					f.Errorf("got %+v, want the cause %q", got, c.cause)
				}
			})
		})
	}
}
