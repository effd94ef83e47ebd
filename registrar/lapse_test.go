package registrar

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

// The lease is so long that the registrar does not notice the lapse before the service is dropped.
func TestOnlyALapsedInstanceIsRemovedAsFailed(t *testing.T) {
	const host = "node: {name: h1, addr: 10.0.0.1}\nlease: {ttl: 150s}\n"
	const web = "services: [{name: web, ports: {http: 80}, deregister_after: 20s, checks: [{tcp: http, interval: 1s}]}]"
	for name, c := range map[string]struct {
		failsFor time.Duration
		want     removal.Cause
	}{
		"dropped while failing": {10 * time.Second, removal.Deregistered},
		"dropped once lapsed":   {25 * time.Second, removal.ChecksFailed},
		"lapsed":                {2 * time.Minute, removal.ChecksFailed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				member, probes := membertest.Open(t), new(checks)
				probes.set("10.0.0.1:80", registry.StatusPassing)
				r, err := Open(t.Context(), config(t, host+web), Options{Store: NewStore(member.Client(t)), Probe: probes.probe})
				if err != nil {
					t.Fatal(err)
				}
				defer r.Close(context.WithoutCancel(t.Context()))
				pass(5 * time.Second)
				probes.set("10.0.0.1:80", registry.StatusCritical)
				pass(c.failsFor)
				if err := r.Reload(config(t, host+"services: []")); err != nil {
					t.Fatal(err)
				}
				pass(time.Second)
				var got []removal.Cause
				store := member.View().KV
				err = store.Events(2, store.Rev(), func(e mvcc.Event) bool {
					if kind, _, _ := registry.ParseKey(string(e.KV.Key())); e.Delete && kind == registry.KindInstance {
						got = append(got, removal.OfOrigin(e.KV.Origin()))
					}
					return true
				})
				if err != nil || len(got) != 1 || got[0] != c.want {
					t.Errorf("got the causes %v and the error %v, want the cause %v", got, err, c.want)
				}
			})
		})
	}
}
