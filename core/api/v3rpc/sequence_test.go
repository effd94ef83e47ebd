package v3rpc

import (
	"context"
	"crypto/sha256"
	"io"
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/reqstats"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/internal/testutil/must"
)

// newSequenceFixture returns an authFixture whose cluster has sequences.
func newSequenceFixture(t *testing.T) *authFixture {
	a := newAuthFixture(t)
	must.Get(a.node.Propose(t.Context(), machine.RaiseLevel, machine.EncodeRaiseLevel(machine.AppendSince), "", 0))
	return a
}

// An appender appends to the sequence a/s/ over one stream.
type appender struct {
	musterpb.Sequence_AppendClient
	since *musterpb.SequencePosition
}

func (a *authFixture) appender(ctx context.Context) *appender {
	s := &appender{Sequence_AppendClient: must.Get(musterpb.NewSequenceClient(a.conn).Append(ctx))}
	a.expect("asking for the position", s.append(), nil)
	return s
}

func (s *appender) request(values ...[]byte) *musterpb.AppendRequest {
	return &musterpb.AppendRequest{Prefix: []byte("a/s/"), Values: values, Nonce: 7, Since: s.since}
}

func (s *appender) append(values ...[]byte) error { return s.do(s.request(values...)) }

func (s *appender) do(r *musterpb.AppendRequest) error {
	_ = s.Send(r) // Recv reports a failure
	return s.receive()
}

func (s *appender) receive() error {
	reply, err := s.Recv()
	if err == nil {
		s.since = reply.Position
	}
	return err
}

// holdProposal makes the next proposal wait until release is called.
func (a *authFixture) holdProposal() (release func()) {
	held := make(chan struct{})
	a.node.late.Store(new(func() { <-held }))
	return func() { close(held) }
}

func TestAnAppendIsOneEntryAndAPositionIsNone(t *testing.T) {
	a := newSequenceFixture(t)
	before := a.node.View().Index
	s := a.appender(t.Context())
	a.expect("appending", s.append(nil, nil), nil)
	a.expect("appending again", s.append(nil), nil)
	if entries := a.node.View().Index - before; s.since.Last != 3 || entries != 2 {
		t.Errorf("got the position %v after %d entries, want the number 3 after 2", s.since, entries)
	}

	a.expect("closing", s.CloseSend(), nil)
	a.expect("the end", s.receive(), io.EOF)
}

func TestSequencesAreUnimplementedBelowTheirLevel(t *testing.T) {
	a := newAuthFixture(t)
	client := musterpb.NewSequenceClient(a.conn)
	s := &appender{Sequence_AppendClient: must.Get(client.Append(t.Context()))}
	a.expect("appending", s.append(nil), errNoSequences)
	_, err := client.Resolve(t.Context(), &musterpb.ResolveRequest{Prefix: []byte("a/s/")})
	a.expect("resolving", err, errNoSequences)
}

func TestInvalidAppendsAreNotProposed(t *testing.T) {
	a := newSequenceFixture(t)
	limits, unknown := a.node.View().Settings, []byte("\x78\x01")
	type request = *musterpb.AppendRequest
	for name, change := range map[string]func(request){
		"fence":           func(r request) { r.Fence = true },
		"unknown field":   func(r request) { r.ProtoReflect().SetUnknown(unknown) },
		"nested field":    func(r request) { r.Since.ProtoReflect().SetUnknown(unknown) },
		"too many values": func(r request) { r.Values = make([][]byte, sequence.MaxValues+1) },
		"large value":     func(r request) { r.Values[0] = make([]byte, limits.MaxRequestBytes) },
		"large keys":      func(r request) { r.Prefix, r.Values = make([]byte, 64<<10), make([][]byte, 100) },
	} {
		s, before := a.appender(t.Context()), a.node.View().Index
		r := s.request(nil)
		change(r)
		if err := s.do(r); status.Code(err) != codes.InvalidArgument || a.node.View().Index != before {
			t.Errorf("%s: got %v after %d entries", name, err, a.node.View().Index-before)
		}
	}
}

func TestResolveFindsOrFencesARequest(t *testing.T) {
	a := newSequenceFixture(t)
	s, digest := a.appender(t.Context()), sha256.Sum256([]byte("v"))
	resolve := func(r *musterpb.AppendRequest) *musterpb.ResolveResponse {
		return mustCall(t, musterpb.NewSequenceClient(a.conn).Resolve, t.Context(),
			&musterpb.ResolveRequest{Prefix: r.Prefix, Nonce: r.Nonce, Since: r.Since, Count: 1, Digest: digest[:]})
	}
	executed := s.request([]byte("v"))
	a.expect("appending", s.do(executed), nil)
	late := s.request([]byte("v"))

	if got := resolve(executed); got.Outcome != musterpb.ResolveResponse_APPENDED || got.Last != 1 {
		t.Errorf("the executed request: %v", got)
	}
	if got := resolve(late); got.Outcome != musterpb.ResolveResponse_NOT_APPENDED {
		t.Errorf("the late request: %v", got)
	}
	if err := s.do(late); err != nil || s.since.Last != 1 {
		t.Errorf("the fenced request: %v at %v", err, s.since)
	}
}

func TestResolveWithoutAccessToTheFence(t *testing.T) {
	for name, tc := range map[string]struct {
		logEnd, fence string
		late          codes.Code // the result for a request that was not executed
	}{
		"a role for the tail and the values": {logEnd: "s/log0"},
		"a role for some of the values":      {logEnd: "s/log/1", late: codes.PermissionDenied},
		"a value in the fence":               {logEnd: "s/log0", fence: "mine", late: codes.FailedPrecondition},
	} {
		t.Run(name, func(t *testing.T) {
			a := newSequenceFixture(t)
			a.grant(t.Context(), "s/tail", "")
			a.grant(t.Context(), "s/log/", tc.logEnd)
			mustCall(t, a.auth.RoleGrantPermission, t.Context(), &pb.AuthRoleGrantPermissionRequest{
				Name: "app", Perm: &authpb.Permission{Key: []byte("s/log"), RangeEnd: []byte("s/log0")},
			})
			if tc.fence != "" {
				mustCall(t, a.kv.Put, t.Context(), &pb.PutRequest{Key: []byte("s/fence"), Value: []byte(tc.fence)})
			}
			a.enable()
			ctx, digest := a.as("alice"), sha256.Sum256(nil)
			s := a.appender(ctx)
			resolve := func(since *musterpb.SequencePosition) (*musterpb.ResolveResponse, error) {
				return musterpb.NewSequenceClient(a.conn).Resolve(ctx,
					&musterpb.ResolveRequest{Prefix: []byte("s/"), Since: since, Count: 1, Digest: digest[:]})
			}
			var before *musterpb.SequencePosition
			for range 2 { // the first request would be stale without a fence, because it creates the tail
				before = s.since
				r := &musterpb.AppendRequest{Prefix: []byte("s/"), Values: [][]byte{nil}, Since: before}
				a.expect("appending", s.do(r), nil)
			}

			if got, err := resolve(before); err != nil || got.Last != 2 {
				t.Errorf("the executed request: %v, %v", got, err)
			}
			got, err := resolve(s.since)
			if status.Code(err) != tc.late || err == nil && got.Outcome != musterpb.ResolveResponse_NOT_APPENDED {
				t.Errorf("the late request: %v, %v", got, err)
			}
		})
	}
}

func TestEachAppendIsAuthorizedLikeATxn(t *testing.T) {
	for name, changes := range map[string]authChanges{
		"another user is deleted": {deleteBob},
		"the role is revoked":     {revokeApp},
		"the password changes":    {newPassword},
		"the user is recreated":   {deleteAlice, addAlice, grantApp},
		"authentication ends":     {usersOff},
	} {
		t.Run(name, func(t *testing.T) {
			a := newSequenceFixture(t)
			a.enable()
			ctx := a.as("alice")
			s := a.appender(ctx)
			a.expect("before", s.append(nil), nil)

			a.apply(changes...)
			put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("a/k")}}
			_, want := a.kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: put}}})
			a.expect("after", s.append(nil), want)
		})
	}
}

func TestAnInProcessStreamEndsWithItsUser(t *testing.T) {
	a := newSequenceFixture(t)
	a.enable()
	ctx := a.server.LongLivedContext(a.request("alice"))
	a.conn = dialAs(t, a.server, access.Part{Name: "part"})
	s := a.appender(ctx)
	a.apply(deleteBob)
	a.expect("after another user's deletion", s.append(nil), nil)
	a.apply(newPassword)
	a.expect("after a change of the password", s.append(nil), rpctypes.ErrGRPCUserEmpty)
}

func TestAppendsCountForTheirUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newSequenceFixture(t)
		a.enable()
		s := a.appender(a.as("alice"))
		a.server.Load() // starts the measurement
		before := a.server.Requests()
		for range 3 {
			a.expect("appending", s.append(nil, nil), nil)
		}

		<-time.After(reqstats.Window)
		load, over := a.server.Load()
		if got := math.Round(load.Users["alice"].Writes * over.Seconds()); got != 3 || a.server.Requests() != before+3 {
			t.Errorf("counted %v writes of the user and %v requests, want 3", got, a.server.Requests()-before)
		}
	})
}

func TestAnExecutedAppendIsAnsweredAfterItsUserIsDeleted(t *testing.T) {
	a := newSequenceFixture(t)
	a.enable()
	s := a.appender(a.as("alice"))
	a.node.proposed.Store(new(func() { a.apply(deleteAlice) }))
	a.expect("the executed request", s.append(nil), nil)
	a.expect("the next one", s.append(nil), rpctypes.ErrGRPCInvalidAuthToken)
}

func TestAStreamOfAppendsEndsOnlyBetweenRequests(t *testing.T) {
	for want, end := range map[error]func(*authFixture){
		rpctypes.ErrGRPCNoLeader: func(a *authFixture) { a.node.leader.Store(0) },
		rpctypes.ErrGRPCStopped: func(a *authFixture) {
			var stopping sync.WaitGroup
			stopping.Go(func() { a.server.Shutdown(a.Context()) })
			a.Cleanup(stopping.Wait) // the fixture's own Shutdown must not overlap with it
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			a := newSequenceFixture(t)
			ctx := metadata.AppendToOutgoingContext(t.Context(),
				rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
			idle, busy, release := a.appender(ctx), a.appender(ctx), a.holdProposal()
			a.expect("sending", busy.Send(busy.request(nil)), nil)
			synctest.Wait()

			began := time.Now()
			end(a)
			a.expect("the idle stream", idle.receive(), want)
			if took := time.Since(began); took > maxLeaderlessTimeouts*time.Second {
				t.Errorf("the idle stream ended after %v", took)
			}
			synctest.Wait()
			release()
			a.expect("the proposed request", busy.receive(), nil)
			a.expect("after its reply", busy.receive(), want)
		})
	}
}

func TestALargeAppendIsChargedUntilItIsAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 256 << 10
		a := newSequenceFixture(t)
		s, release := a.appender(t.Context()), a.holdProposal()
		charged := func() int64 {
			synctest.Wait()
			return a.server.limits.budget.Inbound().Stats().Used
		}
		a.expect("sending", s.Send(s.request(make([]byte, size))), nil)
		if got := charged(); got < size {
			t.Errorf("%d bytes are charged during the proposal", got)
		}

		release()
		a.expect("the reply", s.receive(), nil)
		if got := charged(); got != 0 {
			t.Errorf("%d bytes are charged for an idle stream", got)
		}
	})
}

func FuzzAppendRequest(f *testing.F) {
	f.Add(must.Get(proto.Marshal(&musterpb.AppendRequest{
		Prefix: []byte("p/"), Values: [][]byte{nil, []byte("v")}, Nonce: 1, Lease: 2, MaxCount: 3, MaxBytes: 4,
		Since: &musterpb.SequencePosition{Revision: 5, Created: 6, Last: 7},
	})))
	f.Add([]byte("\x40\x01"))
	f.Fuzz(func(t *testing.T, body []byte) {
		var got appendRequest
		if got.decode(body) != nil || got.forbidden != 0 {
			return
		}
		var want musterpb.AppendRequest
		err := proto.Unmarshal(body, &want)
		if err != nil || want.Fence || len(want.ProtoReflect().GetUnknown()) > 0 ||
			string(got.prefix) != string(want.Prefix) || got.values != len(want.Values) {
			t.Errorf("accepted %+v, which protobuf decodes as %v, %v", got, &want, err)
		}
	})
}
