package agent

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/testutil/membertest"
)

// writerProcess drives the hostWriter of one agent process. Its time is now, not the clock's.
type writerProcess struct {
	*testing.T
	*hostWriter
	member   *membertest.Member
	want     hostrecord.Host
	lease    hostrecord.Lease
	draining bool
	now      time.Time
}

func startWriter(t *testing.T, m *membertest.Member, node, addr string) *writerProcess {
	p := &writerProcess{T: t, member: m, now: time.Now(), hostWriter: newHostWriter(m.Client(t), slog.New(slog.DiscardHandler), node, time.Minute)}
	p.want = hostrecord.Host{Addr: addr, Process: "process at " + addr}
	p.newLease()
	return p
}

func (p *writerProcess) ok(_ any, err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

func (p *writerProcess) newLease() {
	l, err := p.client.Grant(p.Context(), time.Hour)
	p.ok(l, err)
	p.lease.ID, p.want.Lease = l.ID, l.ID
}

// renew syncs as after a renewal, and returns the number of writes.
func (p *writerProcess) renew() int64 {
	before := p.member.View().KV.Rev()
	p.lease.Renewals++
	p.lease.Addr = p.want.Addr
	p.sync(p.Context(), p.want, p.lease, p.draining, p.now)
	return p.member.View().KV.Rev() - before
}

func (p *writerProcess) wantWrites(when string, want int64) {
	p.Helper()
	if got := p.renew(); got != want {
		p.Errorf("%s: %d writes, want %d", when, got, want)
	}
}

// read returns a node's record, and the value of its address key.
func (p *writerProcess) read(node string) (hostrecord.Host, string) {
	h, rev, err := p.get(p.Context(), node)
	p.ok(rev, err)
	if r, ok := p.member.View().KV.Get([]byte(hostrecord.AddressKey(node))); ok {
		return h, string(r.Value())
	}
	return h, ""
}

func TestHostWriterWritesOnlyChangesAndRepairs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		p := startWriter(t, m, "h1", "10.0.0.1")
		p.wantWrites("at the start", 2)
		backup := m.View()
		p.now = p.now.Add(time.Hour)
		p.wantWrites("idle", 0)
		p.newLease()
		p.wantWrites("with a new lease", 1)
		p.want.Addr = "10.0.0.2"
		p.wantWrites("with a new address", 2)
		p.ok(p.client.Delete(t.Context(), hostrecord.HostKey("h1")))
		p.ok(p.client.Put(t.Context(), hostrecord.AddressKey("h1"), []byte("damaged")))
		p.wantWrites("after the records were removed", 2)

		m.Replace(t, backup, restore.Options{})
		time.Sleep(10 * time.Second) //nolint:forbidigo // advances the fake clock until the client has reconnected
		p.newLease()
		p.wantWrites("after a restore", 2)
		if h, addr := p.read("h1"); h.Lease != p.lease.ID || len(h.Problems) > 0 || !strings.Contains(addr, "10.0.0.2") {
			t.Errorf("after a restore: %+v, %s", h, addr)
		}
	})
}

func TestHostWriterLimitsTheRateOfChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startWriter(t, membertest.Open(t), "h1", "10.0.0.1")
		p.renew()
		flap := func(change func(i int)) (writes int64) {
			for i := range 300 {
				change(i)
				p.now = p.now.Add(2 * time.Second)
				writes += p.renew()
			}
			return writes
		}
		if n := flap(func(i int) { p.want.Services = []string{fmt.Sprint("job-", i)} }); n > changeBurst+10 {
			t.Errorf("changing services caused %d writes in ten minutes", n)
		}
		problem := []hostrecord.Problem{{Part: "reload", Text: "refused"}}
		p.want.Problems = problem
		p.wantWrites("with a first problem", 1)
		if n := flap(func(i int) { p.want.Problems = problem[:i%2] }); n > changeBurst+20 {
			t.Errorf("a flapping problem caused %d writes in ten minutes", n)
		}
		p.want.Problems, p.now = nil, p.now.Add(changeInterval)
		p.renew()
		if h, _ := p.read("h1"); len(h.Problems) > 0 || h.Services[0] != "job-299" {
			t.Errorf("the record did not settle: %+v", h)
		}
	})
}

func TestHostWritersReportACloneWithoutFighting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		a, b := startWriter(t, m, "h1", "10.0.0.1"), startWriter(t, m, "h1", "10.0.0.2")
		a.renew()
		b.renew()
		a.renew()
		for range 3 {
			b.wantWrites("the clone", 0)
			a.wantWrites("the original", 0)
		}
		if h, _ := a.read("h1"); !reportsClone(&h) || len(a.status().Problems) != 1 || len(b.status().Problems) != 1 {
			t.Errorf("record %+v, statuses %+v and %+v", h, a.status(), b.status())
		}
		a.ok(nil, a.client.Revoke(t.Context(), a.lease.ID))
		b.renew()
		if h, addr := b.read("h1"); len(h.Problems)+len(b.status().Problems) > 0 || h.Lease != b.lease.ID || !strings.Contains(addr, "10.0.0.2") {
			t.Errorf("after the original has gone: %+v, %s", h, addr)
		}
	})
}

func TestCloneLeavesTheNodesAddressToItsRunningOriginal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		original, clone := startWriter(t, m, "h1", "10.0.0.1"), startWriter(t, m, "h1", "10.0.0.2")
		clone.lease.Copied = true
		original.renew()
		clone.renew()
		if _, addr := clone.read("h1"); !strings.Contains(addr, "10.0.0.1") {
			t.Errorf("while the original runs: %s", addr)
		}

		original.ok(nil, original.client.Revoke(t.Context(), original.lease.ID))
		clone.renew()
		if _, addr := clone.read("h1"); !strings.Contains(addr, "10.0.0.2") {
			t.Errorf("after the original has gone: %s", addr)
		}
	})
}

func TestDrainingHostWriterYieldsToItsSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		old, next := startWriter(t, m, "h1", "10.0.0.1"), startWriter(t, m, "h1", "10.0.0.2")
		old.renew()
		next.renew()
		old.draining = true
		old.wantWrites("draining", 0)
		old.want.Left = time.Now()
		old.finish(t.Context(), old.want)
		next.wantWrites("after the predecessor has left", 0)
	})
}

func TestHostWriterRetiresItsFormerNameButNotACopiedOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		old, p := startWriter(t, m, "old", "10.0.0.1"), startWriter(t, m, "new", "10.0.0.2")
		old.renew()
		p.lease.FormerNode, p.lease.FormerID = "old", old.lease.ID
		p.wantWrites("while the former agent may be running", 2)
		old.ok(nil, old.client.Revoke(t.Context(), old.lease.ID))
		old.ok(old.client.Put(t.Context(), hostrecord.AddressKey("old"), lostAddress("10.0.0.1")))
		p.renew()
		if h, addr := p.read("old"); h.Left.IsZero() || addr != "" {
			t.Errorf("the former name: %+v, %s", h, addr)
		}
	})
}

func TestRestrictedHostWriterClearsTheLossFromItsAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		p := startWriter(t, m, "h1", "10.0.0.1")
		root := m.EnableAuth(t, "host")
		membertest.Grant(t, root, "host", authpb.Permission_READWRITE, "/muster/v1/")
		p.client = m.Login(t, "host")
		p.wantWrites("at the start", 1)
		p.ok(root.Put(t.Context(), hostrecord.AddressKey("h1"), lostAddress("10.0.0.1")))
		p.wantWrites("before the retry is due", 0)
		p.newLease()
		p.wantWrites("after its return", 1)
	})
}

func TestHostWriterCopesWithAFullStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		p := startWriter(t, m, "h1", "10.0.0.1")
		p.renew()
		p.ok(m.Node.Propose(t.Context(), machine.SetSettings, machine.Settings{Quota: 1}.Encode(), "", 0))
		p.want.Draining = true
		p.renew()
		if h, _ := p.read("h1"); !h.Draining {
			t.Errorf("the record was not updated from the reserve: %+v", h)
		}
		for size := 32 << 10; size > 0; { // use up the reserve
			if _, err := p.client.Put(t.Context(), "/muster/v1/health/default/db/a", make([]byte, size)); err != nil {
				size /= 2
			}
		}
		p.want.Services = []string{"web"}
		p.renew()
		index := m.View().Index
		p.renew()
		if m.View().Index != index || !strings.Contains(p.status().Summary, "the store is full") ||
			len(p.status().Problems) > 0 {
			t.Errorf("log index %d, then %d; status %+v", index, m.View().Index, p.status())
		}
		p.want.Left = time.Now()
		p.finish(t.Context(), p.want)
		if h, addr := p.read("h1"); h.Process != "" || addr != "" {
			t.Errorf("a host that left a full store would be reported as lost: %+v, %s", h, addr)
		}
	})
}

func lostAddress(addr string) []byte {
	return hostrecord.Encode(hostrecord.Address{Addr: addr, Lost: true})
}

func TestEmptyingAKubernetesNodeIsNotRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startWriter(t, membertest.Open(t), "h1", "10.0.0.1")
		p.want.Kubernetes = true
		for i := range 3 * changeBurst {
			p.want.Services = []string{"web"}[:i%2]
			if p.renew() == 0 {
				t.Fatalf("change %d was not written", i)
			}
		}
	})
}
