package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// faultyProxy forwards reads but drops watch responses.
type faultyProxy struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	kv       pb.KVClient
	halfList bool // if set, listings fail after the first key
	watches  atomic.Int32
}

func (p *faultyProxy) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	if p.halfList && r.Limit == pageKeys {
		r.Limit = 1
		if r.Key[len(r.Key)-1] == 0 {
			return nil, errors.New("killed")
		}
	}
	return p.kv.Range(ctx, r)
}

func (p *faultyProxy) Watch(s pb.Watch_WatchServer) error {
	p.watches.Add(1)
	s.Send(&pb.WatchResponse{Created: true})
	<-s.Context().Done()
	return nil
}

func (c *centre) behind(p *faultyProxy) *faultyProxy {
	l, s := bufconn.Listen(1<<20), grpc.NewServer(grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second}))
	p.kv = pb.NewKVClient(c.Conn())
	pb.RegisterKVServer(s, p)
	pb.RegisterWatchServer(s, p)
	go s.Serve(l)
	c.t.Cleanup(s.Stop)
	c.cut()
	c.route(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) })
	return p
}

func TestSilentWatchMakesReplicaStale(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu)
		pass(time.Minute)
		// Heartbeats keep the replica current while the source is idle.
		equal(t, us.cursor().Stale(time.Now()), false)
		proxy := eu.behind(&faultyProxy{})
		eu.register(1, "10.2.0.1")
		pass(45 * time.Second)
		equal(t, us.cursor().Stale(time.Now()), true)
		equal(t, us.cursor().Error, errWatchStalled)
		equal(t, proxy.watches.Load() > 1, true)
		eu.heal()
		pass(25 * time.Second)
		us.mirrors(eu)
		equal(t, fmt.Sprint(us.cursor().Stale(time.Now()), us.cursor().Error), "false")
	})
}

func TestMissedDeletesAreReplicated(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		for i := range 101 {
			eu.register(100+i, "10.2.0.1")
		}
		us.link(eu)
		eu.cut()
		eu.del(web(1).InstanceKey())
		eu.compact()
		equal(t, us.cursor().Count, 101)
		before := us.rev()
		eu.heal()
		pass(10 * time.Second)
		us.mirrors(eu)
		equal(t, []any{us.cursor().Count, us.cursor().Source.Revision}, []any{1, eu.rev()})
		// The remaining instance was not rewritten.
		equal(t, us.under(linkstate.Key("eu", linkstate.Instances), sdk.WithMinModRev(before+1)), "map[]")
	})
}

func TestEmptyPartialOrRestoredSourceKeepsReplica(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		eu.register(1, "10.2.0.1")
		eu.register(2, "10.2.0.2")
		eu.fail(2)
		stop := us.link(eu)

		stop()
		eu.behind(&faultyProxy{halfList: true})
		us.put(linkstate.CursorKey("eu"), string(linkstate.Cursor{Source: us.cursor().Source, Witness: us.cursor().Witness, Relist: true}.Encode()))
		stop = us.link(eu)
		contains(t, us.cursor().Error, "killed")
		us.mirrors(eu)

		eu.bootstrapAgain()
		eu.heal()
		pass(10 * time.Second)
		eu.register(2, "10.2.0.2")
		eu.register(3, "10.2.0.3")
		pass(time.Second)
		equal(t, us.cursor().Count, 3)
		equal(t, us.under(linkstate.Key("eu", web(2).HealthKey())), "map[]")
		pass(5 * time.Minute)
		stop()
		us.link(eu) // A new replicator must keep the original deadline of the delayed deletes.
		pass(4 * time.Minute)
		equal(t, us.cursor().Count, 3)
		pass(time.Minute)
		us.mirrors(eu)
		equal(t, us.cursor().Holding(), "")
	})
}

func TestRingOfLinksDoesNotLoop(t *testing.T) {
	bubble(t, func(t *testing.T) {
		ring := []*centre{newCentre(t, "us"), newCentre(t, "eu"), newCentre(t, "ap")}
		for i, c := range ring {
			c.register(c.name, "10.0.0.1")
			c.put(web(0).NoteKey(), "{}")
			c.link(ring[(i+1)%3])
		}
		before := ring[0].rev()
		pass(time.Minute)
		equal(t, ring[0].rev()-before, 4) // only heartbeats were written
		for i, c := range ring {
			c.mirrors(ring[(i+1)%3])
			equal(t, len(c.under(linkstate.Prefix)), 2) // one instance and the cursor
		}
	})
}

func TestOnlyOneReplicatorIsActive(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		frozen := &replicator{cfg: us.config(eu), layout: us.config(eu).layout(), limits: defaultLimits}
		session, err := sdk.NewSession(t.Context(), us.Client, sdk.WithTTL(lockTTL))
		us.ok(session, err)
		l, err := lock.NewMutex(session, frozen.state+"lock").Lock(t.Context())
		us.ok(l, err)
		frozen.guard = l.Guard()
		eu.register(1, "10.2.0.1")
		us.link(eu)
		equal(t, us.cursor().Count, 0) // the second replicator is a standby

		session.Orphan()
		pass(lockTTL + 2*time.Second)
		us.ok(nil, frozen.readCursor(t.Context()))
		equal(t, frozen.commit(t.Context(), []sdk.Op{sdk.OpDelete(linkstate.Key("eu", web(1).InstanceKey()))}, frozen.cursor), errFenced)
		us.mirrors(eu)
	})
}

func TestCopyStopsAtLimitAndResumesBelowIt(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu, func(cfg *Config) { cfg.MaxCount = 2 })
		for i := range 3 {
			eu.register(i, "10.2.0.1")
			pass(time.Second)
		}
		pass(linkstate.StaleAfter)
		contains(t, us.cursor().Error, "--max-count")
		equal(t, []any{us.cursor().Count, us.cursor().Stale(time.Now())}, "[2 true]")
		eu.del(web(0).InstanceKey())
		pass(10 * time.Second)
		us.mirrors(eu)
	})
}

func TestABusySourceCostsAHundredTransactionsASecond(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.link(eu)
		before, begun := us.rev(), time.Now()
		for i := range 300 {
			eu.register(i%20, fmt.Sprint("10.2.0.", 1+i%200))
			pass(time.Millisecond)
		}
		pass(minWriteInterval)
		us.mirrors(eu)
		if n, most := us.rev()-before, int64(time.Since(begun)/(10*time.Millisecond))+1; n > most {
			t.Errorf("%d transactions, want at most %d", n, most)
		}
	})
}

func TestInvalidLinkIsRejectedWithoutWrites(t *testing.T) {
	bubble(t, func(t *testing.T) {
		us, eu := newCentre(t, "us"), newCentre(t, "eu")
		us.put("/used/a", "")
		us.link(eu, keys("/config/", "/eu/config/"))
		eu.link(us, keys("/x/", "/us/x/"))
		before := len(us.under("/"))
		for want, change := range map[string]func(*Config){
			"own name":                   func(cfg *Config) { cfg.DC = "us" },
			`"eu", not "ap"`:             func(cfg *Config) { cfg.DC = "ap" },
			"also this cluster's name":   func(cfg *Config) { cfg.Source.Dial = us.dial },
			"reserved":                   func(cfg *Config) { cfg.DC = "svc" },
			"is in use":                  keys("/a/", "/used/"),
			"is replicated from eu":      keys("/a/", "/eu/"),
			"already the replica of":     keys("/a/", "/eu/config/"),
			"cannot be replicated again": keys("/us/", "/x/"),
			"overlaps /muster/":          keys("/a/", "/"),
			"a destination prefix":       keys("/a/", ""),
		} {
			contains(t, us.link(eu, change)(), want)
		}
		equal(t, len(us.under("/")), before)
		us.del(linkstate.NameKey)
		contains(t, us.link(eu)(), "dc name")
	})
}
