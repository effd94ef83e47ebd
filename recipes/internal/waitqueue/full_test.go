package waitqueue_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

func fillStore(t *testing.T, m *membertest.Member) {
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: m.View().Members[0].ID, Alarm: pb.AlarmType_NOSPACE}
	must.Have(pb.NewMaintenanceClient(m.Client(t).Conn()).Alarm(t.Context(), alarm))(t)
}

func TestAWaiterGetsItsTurnInAFullStore(t *testing.T) {
	for _, event := range []string{"parked", "remote", "large value", "parking refused", "response lost", "etcd"} {
		t.Run(event, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := membertest.Open(t)
				direct := m.Client(t)
				c, wire := recipetest.Wired(t, m.Dial)
				wire.NoHistory.Store(event == "etcd")
				holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
					Session: longSession(t, direct), Prefix: "job/",
				}))(t)
				ctx, cfg := t.Context(), waitqueue.Config{Session: longSession(t, c), Prefix: "job/", Park: true}
				switch event {
				case "remote":
					cfg.Remote = true
				case "large value":
					cfg.Value = make([]byte, keyspace.MaxParked)
				case "parking refused":
					wire.At("put job/", recipetest.After(recipetest.Pass, func() { fillStore(t, m) }))
				}
				call := enterLater(ctx, cfg)
				<-time.After(time.Minute)
				if leases := must.Have(direct.Leases(ctx))(t); event == "etcd" && len(leases) != 2 {
					t.Errorf("got leases %x; want no short lease", leases)
				}
				fillStore(t, m)
				if event == "response lost" {
					wire.At("put job/", recipetest.LoseResponse)
				}
				if err := errors.Join(holder.Leave(t.Context()), <-call); err != nil {
					t.Fatal(err)
				}
				<-time.After(expiry)
				kv, _ := must.Have(direct.Get(ctx, "job/", sdk.WithPrefix()))(t).First()
				if kv.Lease != cfg.Session.Lease() {
					t.Errorf("key %q is on lease %x; want its session's", kv.Key, kv.Lease)
				}
			})
		})
	}
}

func TestTheKeyOfAPrivateSessionIsParkedAndNotReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		c := m.Client(t)
		remote, connect := cuttable(t, m)
		holder := must.Have(waitqueue.Enter(t.Context(), waitqueue.Config{
			Session: longSession(t, c), Prefix: "job/",
		}))(t)
		s := longSession(t, remote)
		cfg := waitqueue.Config{Session: s, Prefix: "job/", Shared: true, Park: true, Private: true}
		call := enterLater(t.Context(), cfg)
		<-time.After(time.Minute)
		key := fmt.Sprintf("job/%x", s.Lease())
		if kv, _ := must.Have(c.Get(t.Context(), key))(t).First(); waitqueue.SessionLease(kv) != s.Lease() {
			t.Errorf("got %+v; want the session's key", kv)
		}
		connect(false)
		<-time.After(expiry)
		wantKeys(t, c, key, 0)
		connect(true)
		if err := errors.Join(holder.Leave(t.Context()), <-call); !errors.Is(err, sdk.ErrSessionLost) {
			t.Errorf("got %v; want ErrSessionLost", err)
		}
	})
}
