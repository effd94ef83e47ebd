package pulse_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// host starts a registrar whose client receives beats, as an agent's does.
func host(t *testing.T, c *client) *registrar.Registrar {
	c.cache(t, "a/")
	var cfg registrar.Config
	cfg.Node.Name, cfg.Store.Endpoints = "h", []string{"127.0.0.1:1"}
	r := must.Have(registrar.Open(t.Context(), cfg, registrar.Options{Store: registrar.NewStore(c.Client)}))(t)
	t.Cleanup(func() { r.Abandon() })
	setPort(t, r, 80)
	time.Sleep(80 * time.Second)
	return r
}

func setPort(t *testing.T, r *registrar.Registrar, port uint32) {
	t.Helper()
	if err := r.Set("test", []registrar.ServiceConfig{{
		Name: "web", ID: "one", Addr: "10.0.0.1", Ports: map[string]registrar.Port{"http": {Number: port}},
		Checks: []registrar.CheckConfig{{TTL: time.Hour, Initial: "passing"}},
	}}); err != nil {
		t.Fatal(err)
	}
}

func leaseOfHost(t *testing.T, m *membertest.Member) int64 {
	t.Helper()
	r, ok := m.View().KV.Get([]byte(registry.Ref{NS: "default", Svc: "web", ID: "one"}.InstanceKey()))
	if !ok {
		t.Fatal("the instance is not registered")
	}
	return r.Lease()
}

func TestAnAgentRenewsOnOneStreamUntilItsMemberRestarts(t *testing.T) {
	withAndWithoutPulse(t, func(t *testing.T, m *membertest.Member, c *client) {
		host(t, c)
		lease := leaseOfHost(t, m)
		for range 2 {
			c.renewalStreams.Store(0)
			if sent := c.during(2 * time.Minute)["LeaseKeepAlive"]; sent < 10 || (c.renewalStreams.Load() == 0) == c.old {
				t.Errorf("%d renewals opened %d streams", sent, c.renewalStreams.Load())
			}
			m.Restart(t)
			time.Sleep(time.Minute)
		}
		if leaseOfHost(t, m) != lease {
			t.Error("the lease was lost")
		}
	})
}

func TestAnAgentRereadsNeitherItsOwnWritesNorAfterAFailedRenewal(t *testing.T) {
	withAndWithoutPulse(t, func(t *testing.T, m *membertest.Member, c *client) {
		r := host(t, c)
		lease := leaseOfHost(t, m)
		setPort(t, r, 81)
		time.Sleep(time.Second)
		if sent := c.during(2 * time.Minute); (sent["Txn"]+sent["LeaseTimeToLive"] == 0) == c.old {
			t.Errorf("after a write, the agent sent %v", sent)
		}
		c.deaf.Store(true)
		time.AfterFunc(17*time.Second, func() { c.deaf.Store(false) })
		if sent := c.during(time.Minute); (sent["Txn"]+sent["LeaseTimeToLive"] == 0) == c.old || leaseOfHost(t, m) != lease {
			t.Errorf("after a failed renewal, the agent sent %v, and has the lease %x instead of %x", sent, leaseOfHost(t, m), lease)
		}
	})
}

// Members remember the audits of unchanged leases.
func TestAuditsFollowEveryChangeOfALease(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c, random := m.Client(t), rand.New(rand.NewPCG(1, 2))
		leases := []int64{0}
		for range 3 {
			leases = append(leases, must.Have(c.Grant(t.Context(), time.Hour))(t).ID)
		}
		for step := range 400 {
			switch key := fmt.Sprint("k", random.IntN(8)); random.IntN(10) {
			case 0:
				must.Have(c.Delete(t.Context(), key))(t)
			case 1:
				_ = c.Compact(t.Context(), m.View().KV.Rev()) // fails if nothing has changed
			default:
				must.Have(c.Put(
					t.Context(), key, fmt.Append(nil, step), sdk.WithLease(leases[random.IntN(len(leases))]),
				))(t)
			}
			if random.IntN(2) == 0 {
				continue
			}
			lease := leases[1+random.IntN(3)]
			got, want := pulse.Audit{}, pulse.Audit{Revision: m.View().KV.Rev(), Repeats: true}
			for _, kv := range must.Have(c.Get(t.Context(), "k", sdk.WithPrefix()))(t).KVs {
				if kv.Lease == lease {
					want.Names, want.Contents = pulse.Add(want.Names, kv.Key), pulse.Add(want.Contents, kv.Key, string(kv.Value))
					want.Newest = max(want.Newest, kv.ModRevision)
				}
			}
			must.Have(c.KeepAliveOnce(pulse.WithAudit(t.Context(), &got), lease))(t)
			if got != want {
				t.Fatalf("step %d: got %+v, want %+v", step, got, want)
			}
		}
	})
}
