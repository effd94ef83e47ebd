package sdk

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// ErrOtherCluster reports a response from a different cluster, or from the same cluster after a
// restore. A call fails with this error while the endpoints seem to belong to two clusters.
// Sessions and watches end with it when the client switches to a cluster that was restored or
// bootstrapped again.
var ErrOtherCluster = binding.ErrOtherCluster

// History returns the history ID of the client's cluster, or "" while it is unknown. The ID changes
// with each restore, recovery or new bootstrap, after which earlier revisions and lease IDs are
// meaningless. A program that stores a revision should store the ID with it, and later compare the
// stored ID with the current one. etcd reports no history ID.
func (c *Client) History() string { return c.conn.binding.Current().ID }

// historyContext returns a context that ends when the client adopts another cluster.
func (c *Client) historyContext() context.Context { return c.conn.binding.Current().Context() }

// newBinding returns the cluster binding that cfg names, or else a new binding for this client.
func newBinding(cfg *Config) *binding.Binding {
	if cfg.AnyCluster {
		return binding.New(binding.Config{Policy: binding.Any, Logger: cfg.Logger})
	}
	if shared := cfg.Internal.Binding; shared != nil {
		return shared
	}
	return binding.New(binding.Config{Logger: cfg.Logger})
}

// otherCluster is a [binding.Mismatch] with a gRPC status.
type otherCluster struct{ *binding.Mismatch }

func (e *otherCluster) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}

// memberIdentity is the identity that a member last reported on its current connection.
type memberIdentity struct {
	binding.Identity
	// epoch is the epoch in which the binding accepted the member. It is nil if the member was
	// rejected.
	epoch *binding.Epoch
}

// withHistory adds metadata that makes the member reject the call unless the member's history ID
// matches that of epoch e.
func withHistory(ctx context.Context, e *binding.Epoch) context.Context {
	return metadata.AppendToOutgoingContext(ctx, historyid.Key, cmp.Or(e.ID, historyid.Query))
}

func historyIn(md metadata.MD) (id historyid.ID) {
	if values := md[historyid.Key]; len(values) > 0 {
		id, _ = historyid.Parse(values[0]) // an invalid ID is treated as unknown
	}
	return id
}

func clusterIn(response any) uint64 {
	if r, ok := response.(interface{ GetHeader() *pb.ResponseHeader }); ok {
		return r.GetHeader().GetClusterId()
	}
	return 0
}

// noteID records the member's ID from the first response that has one.
func (m *member) noteID(response any) {
	if r, ok := response.(interface{ GetHeader() *pb.ResponseHeader }); ok && m.id.Load() == 0 {
		m.id.Store(r.GetHeader().GetMemberId())
	}
}

// identify checks the identity that a member reported in its response to a call. The parameter e is
// the epoch in which the call was made. The result is nil if the member belongs to the client's
// cluster. As a side effect, the client may adopt the member's cluster as its own.
func (f *failover) identify(ctx context.Context, m *member, e *binding.Epoch, seen binding.Identity) error {
	if !seen.Known() {
		return nil
	}
	if s := m.identity.Load(); s != nil && s.epoch == e && !s.Conflicts(seen) && (s.History.Known() || !seen.History.Known()) {
		return nil // usual case: the member was already accepted with this identity
	}
	if replaced := e.Replaced(); replaced != nil {
		current := f.binding.Current()
		if seen.Conflicts(current.Identity) || seen.History.Known() && seen.History == e.History && !current.History.Known() {
			// This is a late response from the old cluster. It must not switch the client back.
			return &otherCluster{replaced}
		}
	}
	if s := m.identity.Load(); s != nil && s.epoch != nil && s.epoch.Replaced() == nil && !s.Conflicts(seen) && !seen.History.Known() {
		seen.History = s.History // a stream reports the history ID only with its first message
	}
	accepted, err := f.binding.Check(ctx, f, m.name, seen)
	if err == nil && f.binding.MissesHistory(m.name, seen) {
		// The member may not have caught up far enough to report the history ID. Record nothing, so
		// that the next call checks it again.
		return nil
	}
	m.identity.Store(&memberIdentity{seen, accepted})
	if mismatch, ok := errors.AsType[*binding.Mismatch](err); ok {
		f.demote(m, err)
		return &otherCluster{mismatch}
	}
	return err
}

// rejectedHistory checks whether err means that the member refused a call because the member's
// history ID differs from that of epoch e. If so, the call was not executed, and rejectedHistory
// returns an error. Otherwise it returns nil.
func (f *failover) rejectedHistory(ctx context.Context, m *member, e *binding.Epoch, err error, trailer metadata.MD) error {
	if status.Code(err) != codes.FailedPrecondition {
		return nil
	}
	seen := binding.Identity{History: historyIn(trailer)}
	if !seen.Conflicts(e.Identity) {
		return nil
	}
	if err := f.identify(ctx, m, e, seen); err != nil {
		return err
	}
	return &otherCluster{&binding.Mismatch{Bound: e.Identity, Seen: seen, Reason: "the client has switched to the new cluster"}}
}

// verifyMember checks a member's identity once per connection, before any call is sent to the
// member. Without this check, etcd, which has no history IDs, would execute a call meant for
// another cluster.
func (f *failover) verifyMember(ctx context.Context, m *member, token string) error {
	needed := func(e *binding.Epoch) bool {
		s := m.identity.Load()
		return (s == nil || s.epoch != e) && (e.Known() || f.strict())
	}
	if !needed(f.binding.Current()) {
		return nil
	}
	probing, cancelBound := f.withDefaultTimeout(ctx)
	defer cancelBound()
	probing, cancelShare := f.withAttemptTimeout(probing)
	defer cancelShare()
	if !chanutil.Acquire(probing, m.verifying) {
		return status.FromContextError(probing.Err()).Err()
	}
	e := f.binding.Current()
	if !needed(e) {
		<-m.verifying
		return nil
	}
	results := make(chan probeResult)
	deadline, _ := probing.Deadline()
	go f.runProbe(m, e, token, time.Until(deadline), results, probing.Done()) //nolint:contextcheck // it outlives the call
	select {
	case r := <-results:
		return f.finishProbe(ctx, m, e, r)
	case <-probing.Done():
		return status.FromContextError(probing.Err()).Err()
	}
}

// minProbeTime is the least time that a member has to answer the probe of verifyMember.
const minProbeTime = 10 * time.Second

type probeResult struct {
	answer binding.Answer
	err    error
}

// runProbe probes m and sends the result to the caller. If the caller gives up, the probe continues
// and runProbe applies the result. Otherwise a member that is slower than the caller's timeout would
// get a new probe with each attempt, and never a call.
func (f *failover) runProbe(m *member, e *binding.Epoch, token string, timeout time.Duration, caller chan<- probeResult, gaveUp <-chan struct{}) {
	ctx, cancel := context.WithTimeout(f.root, max(timeout, minProbeTime))
	defer cancel()
	var r probeResult
	r.answer, r.err = m.probe(ctx, token)
	select {
	case caller <- r:
	case <-gaveUp:
		_ = f.finishProbe(ctx, m, e, r) // after a failure, the next call probes again
	}
}

// finishProbe applies the result of a probe that began in epoch e, and releases m.verifying.
func (f *failover) finishProbe(ctx context.Context, m *member, e *binding.Epoch, r probeResult) error {
	defer func() { <-m.verifying }()
	a, err := r.answer, r.err
	switch code := status.Code(err); {
	case err == nil && a.Known():
		return f.identify(ctx, m, e, a.Identity)
	case err == nil, code == codes.Unimplemented:
		m.identity.Store(&memberIdentity{epoch: e})
	case f.strict(), code == codes.Unavailable, code == codes.DeadlineExceeded, code == codes.Canceled:
		return err
	}
	return nil
}

// strict reports whether even reads and relayed calls must not reach another cluster.
func (f *failover) strict() bool { return f.binding.Policy() == binding.Strict }

// probe asks the member for its identity, and records its ID.
func (m *member) probe(ctx context.Context, token string) (binding.Answer, error) {
	a, err := probe(ctx, m.cc, token)
	m.id.CompareAndSwap(0, a.member)
	return a.Answer, err
}

type probeAnswer struct {
	binding.Answer
	member  uint64
	learner bool
}

// probe asks the member at cc for its identity. It sends none of the metadata in ctx.
func probe(ctx context.Context, cc grpc.ClientConnInterface, token string) (probeAnswer, error) {
	ctx = metadata.NewOutgoingContext(ctx, metadata.Pairs(historyid.Key, historyid.Query))
	var header metadata.MD
	answer := func(response interface{ GetHeader() *pb.ResponseHeader }, hasLeader bool) probeAnswer {
		id := binding.Identity{Cluster: clusterIn(response), History: historyIn(header)}
		a := binding.Answer{Identity: id, HasLeader: hasLeader, Revision: response.GetHeader().GetRevision()}
		return probeAnswer{Answer: a, member: response.GetHeader().GetMemberId()}
	}
	st, err := pb.NewMaintenanceClient(cc).Status(withToken(ctx, token), &pb.StatusRequest{}, grpc.Header(&header))
	if code := status.Code(err); code != codes.Unauthenticated && code != codes.PermissionDenied && code != codes.InvalidArgument {
		a := answer(st, st.GetLeader() != 0)
		a.learner = st.GetIsLearner()
		return a, err
	}
	// The Status RPC requires valid credentials for the member's cluster. Fall back to AuthStatus,
	// which needs none.
	auth := pb.NewAuthClient(cc)
	r, err := auth.AuthStatus(withRequireLeader(ctx), &pb.AuthStatusRequest{}, grpc.Header(&header))
	if !errors.Is(err, rpctypes.ErrGRPCNoLeader) {
		return answer(r, true), err
	}
	r, err = auth.AuthStatus(ctx, &pb.AuthStatusRequest{}, grpc.Header(&header))
	return answer(r, false), err
}

// awaitHistory fills in the history ID if a probe's answer lacks one. It gets the ID from the
// AuthStatus RPC, because a member catches up with its leader before answering AuthStatus, but not
// before answering Status.
func (m *member) awaitHistory(ctx context.Context, token string, a binding.Answer) binding.Answer {
	ctx = withRequireLeader(metadata.NewOutgoingContext(ctx, metadata.Pairs(historyid.Key, historyid.Query)))
	auth := pb.NewAuthClient(m.cc)
	var header metadata.MD
	_, err := auth.AuthStatus(ctx, &pb.AuthStatusRequest{}, grpc.Header(&header))
	if err != nil && token != "" {
		_, err = auth.AuthStatus(withToken(ctx, token), &pb.AuthStatusRequest{}, grpc.Header(&header))
	}
	a.History = historyIn(header)
	a.NoHistory = err == nil && !a.History.Known()
	return a
}

// Binding implements [binding.Conn].
func (f *failover) Binding() *binding.Binding { return f.binding }

// Probe implements [binding.Conn]. If the client is not connected to the member, Probe uses a
// temporary connection. That avoids the reconnection backoff, and leaves no connection open at the
// member.
func (f *failover) Probe(ctx context.Context, endpoint string) binding.Answer {
	f.mu.Lock()
	members := f.mu.members
	f.mu.Unlock()
	i := slices.IndexFunc(members, func(m *member) bool { return m.name == endpoint })
	if i < 0 {
		return binding.Answer{}
	}
	m := members[i]
	if !m.ready() {
		var err error
		if m, err = f.newMember(ctx, m.endpoint, true); err != nil {
			return binding.Answer{}
		}
		defer m.close() //nolint:errcheck // nothing was written
	}
	token, _ := f.auth.cachedToken()
	a, err := m.probe(ctx, token)
	if err == nil {
		if a.HasLeader && f.binding.MissesHistory(endpoint, a.Identity) {
			return m.awaitHistory(ctx, token, a)
		}
		return a
	}
	if s := m.identity.Load(); s != nil && status.Code(err) == codes.DeadlineExceeded {
		// the member is slow but still connected, so its identity is unchanged
		return binding.Answer{Identity: s.Identity}
	}
	return binding.Answer{}
}

// mergedContext is a context that also has the values of a second context.
type mergedContext struct {
	context.Context
	values context.Context
}

func (w mergedContext) Value(key any) any {
	if v := w.Context.Value(key); v != nil {
		return v
	}
	return w.values.Value(key)
}
