package sweep

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

const testTTL = 10 * time.Second

// fixture is a member on a simulated clock. Its sweep runs only when the test calls run.
type fixture struct {
	*testing.T
	member  *membertest.Member
	client  *sdk.Client
	sweeper *Sweeper
	limits  limits
	skew    time.Duration // added to the time that the sweep sees
	kept    []int64       // the leases that wait renews

	suspectTime time.Duration
}

func testSweep(t *testing.T, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t, member: membertest.Open(t), limits: defaultLimits}
		f.client = f.member.Client(t)
		f.newLeader()
		test(f)
	})
}

// newLeader replaces the sweeper with one that has no state, as after an election.
func (f *fixture) newLeader() {
	services, err := catalog.Open(f.Context(), catalog.Config{Client: f.client})
	f.ok(err)
	f.Cleanup(func() { f.ok(services.Close()) })
	services.FollowLinks()
	registry := func(ctx context.Context, rev int64) (*catalog.Snapshot, error) {
		err := services.Await(ctx, rev)
		return services.Snapshot(), err
	}
	f.startSweeper(registry)
}

// elect is like newLeader, but saves time by keeping the registry.
func (f *fixture) elect() { f.startSweeper(f.sweeper.registry) }

func (f *fixture) startSweeper(registry Registry) {
	f.sweeper = New(f.member.Node, f.member.Journal, slog.New(slog.DiscardHandler), registry, f.suspectTime)
	f.sweeper.limits = f.limits
}

func (f *fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) done(_ any, err error) { f.Helper(); f.ok(err) }

// wait lets time pass without a sweep.
func (f *fixture) wait(d time.Duration) {
	for _, lease := range f.kept {
		f.done(f.member.RenewLease(f.Context(), lease))
	}
	time.Sleep(d) //nolint:forbidigo // advances the fake clock
}

// run lets time pass while the sweep runs.
func (f *fixture) run(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		f.wait(roundEvery)
		f.sweeper.Round(f.Context(), time.Now().Add(f.skew))
	}
}

// expire runs the sweep until two seconds after the leases that are not kept have expired.
func (f *fixture) expire() { f.run(testTTL + 2*time.Second) }

func (f *fixture) lease() int64 {
	l, err := f.client.Grant(f.Context(), testTTL)
	f.ok(err)
	return l.ID
}

func (f *fixture) keptLease() int64 {
	f.kept = append(f.kept, f.lease())
	return f.kept[len(f.kept)-1]
}

// register stores an instance of svc whose ID, node and owner are node.
func (f *fixture) register(svc, node string, lease int64, edits ...func(*registry.Instance)) string {
	in := registry.Instance{
		NS: "default", Svc: svc, ID: node, Node: node, Owner: node,
		Endpoints: []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}},
	}
	for _, edit := range edits {
		edit(&in)
	}
	in.Normalize()
	f.done(f.client.Put(f.Context(), in.Ref().InstanceKey(), in.Encode(), sdk.WithLease(lease)))
	return in.Ref().InstanceKey()
}

// record stores a host's record and address, as its agent does.
func (f *fixture) record(node string, h hostrecord.Host) {
	f.done(f.client.Txn(f.Context(), sdk.Txn{Then: []sdk.Op{
		sdk.OpPut(hostrecord.HostKey(node), hostrecord.Encode(h)), sdk.OpPut(hostrecord.AddressKey(node), hostrecord.Encode(hostrecord.Address{Addr: "10.0.0.1"})),
	}}))
}

func (f *fixture) remove(key string) { f.done(f.client.Delete(f.Context(), key)) }

func (f *fixture) rev() int64 { return f.member.View().KV.Rev() }

func readRecord[R hostrecord.Record](f *fixture, key string) R {
	f.Helper()
	stored, ok := f.member.View().KV.Get([]byte(key))
	if !ok {
		f.Fatalf("%s does not exist", key)
	}
	r, err := hostrecord.Decode[R](stored.Value())
	f.ok(err)
	return r
}

func (f *fixture) host(node string) hostrecord.Host {
	f.Helper()
	return readRecord[hostrecord.Host](f, hostrecord.HostKey(node))
}

// wantKeys checks the names of the keys under a prefix.
func (f *fixture) wantKeys(prefix, want string) {
	f.Helper()
	r, err := f.client.Get(f.Context(), prefix, sdk.WithPrefix())
	f.ok(err)
	var names []string
	for _, kv := range r.KVs {
		names = append(names, strings.TrimPrefix(strings.TrimPrefix(kv.Key, prefix), "default/"))
	}
	if got := strings.Join(names, " "); got != want {
		f.Errorf("keys under %s: got %q, want %q", prefix, got, want)
	}
}

// wantIdle checks that the sweep writes nothing for a while.
func (f *fixture) wantIdle() {
	f.Helper()
	before := f.rev()
	f.run(2 * time.Second)
	if f.rev() != before {
		f.Errorf("the revision rose from %d to %d", before, f.rev())
	}
}
