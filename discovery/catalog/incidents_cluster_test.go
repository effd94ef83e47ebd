package catalog

import (
	"bytes"
	"context"
	"path"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	corenode "github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

const simSuspectTime = 10 * time.Minute

// A Round applies the leader's rules once.
type Round = func(context.Context, time.Time)

// LeaderRules holds the parts of package sweep that an incident runs.
type LeaderRules struct {
	Elect    func(m *membertest.Member, registry func() *Snapshot, suspectTime time.Duration) Round
	Departed func(v *machine.View, node string, lease int64) bool
}

// A simCluster is a real member and the leader's real rules, on a fake clock.
type simCluster struct {
	*testing.T
	rules     LeaderRules
	member    *membertest.Member
	linked    *Snapshot // has the link to another data centre
	round     Round
	lastLease int64
}

// open starts the member. Unless isSmall is set, no loss is large enough for a mass expiry.
func (c *simCluster) open(isSmall bool) {
	var suspects corenode.SuspectConfig
	if isSmall {
		suspects = corenode.SuspectConfig{
			Below: registry.Leased(), Mark: registry.SuspectMark, Keep: simSuspectTime, Departed: c.rules.Departed,
			Share: 0.15, Least: 20, Owners: 2, Hosts: 3,
			HostOf: func(key, _ []byte) string { return path.Base(string(key)) },
		}
	}
	c.member = membertest.OpenWithSuspects(c.T, suspects)
	eu := NewSnapshot(1, registry.Instance{NS: simWeb.NS, Svc: simWeb.Name, ID: "far"})
	c.linked = &Snapshot{links: &linkSet{[]Link{{Name: "eu", Heard: time.Now(), snap: eu}}}}
	c.elect()
}

// elect replaces the leader with one that knows only what is stored.
func (c *simCluster) elect() {
	m := newMirror(newCatalog(Config{}))
	var rev int64
	c.round = c.rules.Elect(c.member, func() *Snapshot {
		rev = c.feed(m, rev)
		return m.c.Snapshot().WithLinksOf("us", c.linked)
	}, simSuspectTime)
}

// feed brings a mirror up to date from the revision rev, which may be 0, and returns its new one.
func (c *simCluster) feed(m *mirror, rev int64) int64 {
	store := c.member.View().KV
	if rev == store.Rev() {
		return rev
	}
	put := func(r mvcc.Record) bool {
		m.Apply(sdk.Event{Type: sdk.Put, KV: sdk.KV{
			Key: string(r.Key()), Value: r.Value(), Lease: r.Lease(),
			CreateRevision: r.CreateRevision(), ModRevision: r.ModRevision(),
		}})
		return true
	}

	m.Begin(rev == 0)
	if rev == 0 {
		c.check(store.RangeEach(mvcc.RangeOptions{Key: []byte("/"), End: []byte("0")}, put))
	} else {
		c.check(store.Events(rev+1, store.Rev(), func(e mvcc.Event) bool {
			if !e.Delete {
				return put(e.KV)
			}
			m.Apply(sdk.Event{Type: sdk.Delete, KV: sdk.KV{Key: string(e.KV.Key()), ModRevision: e.Rev}})
			return true
		}))
	}
	m.Commit(store.Rev())
	return store.Rev()
}

func (c *simCluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *simCluster) propose(kind machine.Kind, request proto.Message) {
	body, err := proto.Marshal(request)
	c.check(err)
	_, err = c.member.Propose(c.Context(), kind, body, "", 0)
	c.check(err)
}

func (c *simCluster) grant(ttl int64) int64 {
	c.lastLease++
	c.propose(machine.LeaseGrant, &pb.LeaseGrantRequest{ID: c.lastLease, TTL: ttl})
	return c.lastLease
}

func (c *simCluster) renew(id int64) bool {
	ttl, err := c.member.RenewLease(c.Context(), id)
	return err == nil && ttl > 0
}

// put writes a key unless it already has that value and lease.
func (c *simCluster) put(key string, value []byte, id int64) {
	if r, ok := c.member.View().KV.Get([]byte(key)); !ok || r.Lease() != id || !bytes.Equal(r.Value(), value) {
		c.propose(machine.Put, &pb.PutRequest{Key: []byte(key), Value: value, Lease: id})
	}
}

func (c *simCluster) has(key string) bool {
	_, ok := c.member.View().KV.Get([]byte(key))
	return ok
}
