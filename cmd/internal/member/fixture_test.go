package member

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

const testTTL = 10 * time.Second

// memberFixture is a member on a simulated clock.
type memberFixture struct {
	*testing.T
	member *membertest.Member
	client *sdk.Client
	kept   []int64 // the leases that wait renews
}

func withMember(t *testing.T, test func(f *memberFixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &memberFixture{T: t, member: membertest.Open(t)}
		f.client = f.member.Client(t)
		test(f)
	})
}

func (f *memberFixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *memberFixture) done(_ any, err error) { f.Helper(); f.ok(err) }

// wait lets time pass.
func (f *memberFixture) wait(d time.Duration) {
	for _, lease := range f.kept {
		f.done(f.client.KeepAliveOnce(f.Context(), lease))
	}
	time.Sleep(d) //nolint:forbidigo // advances the fake clock
}

func (f *memberFixture) lease() int64 {
	l, err := f.client.Grant(f.Context(), testTTL)
	f.ok(err)
	return l.ID
}

func (f *memberFixture) keptLease() int64 {
	f.kept = append(f.kept, f.lease())
	return f.kept[len(f.kept)-1]
}

// register stores an instance of svc whose ID, node and owner are node.
func (f *memberFixture) register(svc, node string, lease int64, edits ...func(*registry.Instance)) string {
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

func (f *memberFixture) remove(key string) { f.done(f.client.Delete(f.Context(), key)) }

func (f *memberFixture) rev() int64 { return f.member.View().KV.Rev() }

// wantKeys checks the names of the keys under a prefix.
func (f *memberFixture) wantKeys(prefix, want string) {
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
