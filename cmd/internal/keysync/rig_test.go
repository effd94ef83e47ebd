package keysync

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// A rig is an in-memory member, and a Cluster whose calls a test can intercept.
type rig struct {
	Cluster
	t      *testing.T
	member *membertest.Member
	client *sdk.Client
	conn   *hookedConn
}

// hookedConn passes each request that writes to a hook, which sends it by calling send.
type hookedConn struct {
	grpc.ClientConnInterface
	onWrite  func(send func() error) error
	onStream func(open func() (grpc.ClientStream, error)) (grpc.ClientStream, error)
	onRange  func()
}

func (c *hookedConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	send := func() error {
		return c.ClientConnInterface.Invoke(context.WithoutCancel(ctx), method, args, reply, opts...)
	}
	txn, isTxn := args.(*pb.TxnRequest)
	switch {
	case c.onWrite != nil && (method == pb.KV_Put_FullMethodName || isTxn && !machine.ReadOnly(txn)):
		return c.onWrite(send)
	case c.onRange != nil && method == pb.KV_Range_FullMethodName:
		c.onRange()
	}
	return c.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
}

func (c *hookedConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	open := func() (grpc.ClientStream, error) { return c.ClientConnInterface.NewStream(ctx, desc, method, opts...) }
	if c.onStream != nil {
		return c.onStream(open)
	}
	return open()
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t, member: membertest.Open(t)}
	r.client = r.member.Client(t)
	r.conn = &hookedConn{ClientConnInterface: r.client.Conn()}
	r.Conn = r.conn
	return r
}

// withRig runs a test in parallel with others, in simulated time.
func withRig(t *testing.T, test func(*testing.T, *rig)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, newRig(t)) })
}

func (r *rig) propose(kind machine.Kind, body []byte) {
	r.t.Helper()
	res, err := r.member.Propose(r.t.Context(), kind, body, "", 0)
	must.Do(r.t, err)
	must.Do(r.t, res.Err)
}

func (r *rig) limit(s machine.Settings) { r.propose(machine.SetSettings, s.Encode()) }

func (r *rig) rev() int64 { return r.member.View().KV.Rev() }

func (r *rig) put(key, value string, opts ...sdk.Option) {
	r.t.Helper()
	must.Have(r.client.Put(r.t.Context(), key, []byte(value), opts...))(r.t)
}

// fill writes n keys under prefix, and returns the revision after that.
func (r *rig) fill(prefix string, n int, value string) int64 {
	r.t.Helper()
	for i := range n {
		r.put(fmt.Sprintf("%s%03d", prefix, i), value)
	}
	return r.rev()
}

func (r *rig) clear(prefix string) {
	r.t.Helper()
	must.Have(r.client.Delete(r.t.Context(), prefix, sdk.WithPrefix()))(r.t)
}

func (r *rig) grant() int64 {
	r.t.Helper()
	l, err := r.client.Grant(r.t.Context(), 1000*time.Hour)
	must.Do(r.t, err)
	return l.ID
}

// values returns the keys under prefix at a revision, or now if that is 0.
func (r *rig) values(prefix string, rev int64) map[string]string {
	r.t.Helper()
	res, err := r.client.Get(r.t.Context(), prefix, sdk.WithPrefix(), sdk.WithRev(rev))
	must.Do(r.t, err)
	values := map[string]string{}
	for _, kv := range res.KVs {
		values[kv.Key] = string(kv.Value)
	}
	return values
}

func (r *rig) expect(prefix string, want map[string]string) {
	r.t.Helper()
	if got := r.values(prefix, 0); !maps.Equal(got, want) {
		r.t.Errorf("the keys under %q are %.60q, want %.60q", prefix, got, want)
	}
}

func (r *rig) planUndo(prefix string, rev int64) *Plan {
	r.t.Helper()
	p, err := r.PlanUndo(r.t.Context(), prefix, r.At(rev), Options{})
	must.Do(r.t, err)
	return p
}

func (r *rig) undo(prefix string, rev int64) *Plan {
	r.t.Helper()
	p := r.planUndo(prefix, rev)
	must.Have(r.Apply(r.t.Context(), p, nil))(r.t)
	return p
}

func (r *rig) parse(text string) *File {
	r.t.Helper()
	f, err := Parse(strings.NewReader(text))
	must.Do(r.t, err)
	return f
}

func (r *rig) load(f *File, prune bool) *Plan {
	r.t.Helper()
	p, err := r.PlanImport(r.t.Context(), f, prune, Options{})
	must.Do(r.t, err)
	must.Have(r.Apply(r.t.Context(), p, nil))(r.t)
	return p
}
