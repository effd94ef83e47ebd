package recipetest

import (
	"context"
	"errors"
	"io"
	"net"
	"path"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/sdk"
)

// A Wire is an in-memory proxy that injects faults between a client and its member. Regular
// expressions select the calls, by matching lines such as "Txn del KEY put KEY get KEY", "Range
// KEY", "Watch KEY" or "LeaseGrant". Each request on the stream of a sequence counts as a call:
// "Append PREFIX", or "Position PREFIX" if it has no values.
type Wire struct {
	member *grpc.ClientConn
	// NoHistory makes the member report no history ID, as etcd does.
	NoHistory atomic.Bool
	// NoAppend makes the member lack the service for sequences, as an older one does.
	NoAppend atomic.Bool
	// Appenders is the number of open streams of sequences.
	Appenders atomic.Int64
	latency   atomic.Int64

	mu struct {
		sync.Mutex
		script  []scriptedFault
		calls   []string
		watches []context.CancelFunc
		deaf    chan struct{} // closed when watches may proceed; nil if watches were never blocked
	}
}

type scriptedFault struct {
	call  *regexp.Regexp
	fault Fault
}

// Fault decides whether and when a call is sent, and with which error it ends.
type Fault func(send func() error) error

// Pass lets a call through.
func Pass(send func() error) error { return send() }

// LoseRequest reports a timeout without executing the call.
func LoseRequest(func() error) error { return rpctypes.ErrGRPCTimeout }

// LoseResponse executes the call and reports a timeout.
func LoseResponse(send func() error) error {
	_ = send()
	return rpctypes.ErrGRPCTimeout
}

// Hold returns a Fault that reports a timeout without executing the call. The Fault also sends a
// function on the given channel. The test can call that function to execute the call later.
func Hold(late chan<- func() error) Fault {
	return func(send func() error) error {
		late <- send
		return rpctypes.ErrGRPCTimeout
	}
}

// Busy rejects a call with a transient error.
func Busy(func() error) error { return rpctypes.ErrGRPCRequestTooManyRequests }

// Deny rejects a call with a permission error.
func Deny(func() error) error { return rpctypes.ErrGRPCPermissionDenied }

// Full rejects a call as a full store does.
func Full(func() error) error { return rpctypes.ErrGRPCNoSpace }

// LeaseGone refuses a call as if its lease had just ended.
func LeaseGone(func() error) error { return rpctypes.ErrGRPCLeaseNotFound }

// Before returns a Fault that runs the function do before the request is forwarded.
func Before(do func()) Fault {
	return func(send func() error) error {
		do()
		return send()
	}
}

// After returns a Fault that applies f and then runs the function do, before the client gets the
// response.
func After(f Fault, do func()) Fault {
	return func(send func() error) error {
		defer do()
		return f(send)
	}
}

// Wired returns a client that reaches a member through a Wire. The test fails if it ends with
// unused faults.
func Wired(t *testing.T, dial func(context.Context, string) (net.Conn, error)) (*sdk.Client, *Wire) {
	t.Helper()
	member, err := grpc.NewClient("passthrough:member", grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	w, l := &Wire{member: member}, bufconn.Listen(1<<16)
	server := grpc.NewServer(grpc.UnknownServiceHandler(w.serve), grpc.WaitForHandlers(true),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}))
	go func() { _ = server.Serve(l) }()
	c, err := sdk.Open(t.Context(), sdk.Config{
		Endpoints: []string{"wire:1"}, Dial: func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.Close()
		_ = member.Close()
		server.Stop()
		if left := w.ClearFaults(); len(left) > 0 {
			t.Errorf("these calls were never made: %q", left)
		}
	})
	return c, w
}

// At schedules faults, in order. Each fault applies to one call: the next that matches the given
// regular expression.
func (w *Wire) At(call string, faults ...Fault) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range faults {
		w.mu.script = append(w.mu.script, scriptedFault{regexp.MustCompile(call), f})
	}
}

// SetLatency delays each unary request, and each response to one, by d. Without that, calls in a
// synctest bubble take no time.
func (w *Wire) SetLatency(d time.Duration) { w.latency.Store(int64(d)) }

// ClearFaults discards the unused faults and returns their patterns.
func (w *Wire) ClearFaults() (left []string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.mu.script {
		left = append(left, c.call.String())
	}
	w.mu.script = nil
	return left
}

// Count returns the number of matching calls since the last Count.
func (w *Wire) Count(call string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	all := w.mu.calls
	w.mu.calls = nil
	return len(all) - len(slices.DeleteFunc(all, regexp.MustCompile(call).MatchString))
}

// BlockWatches breaks the client's watches and blocks new ones until unblock is called.
func (w *Wire) BlockWatches() (unblock func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, end := range w.mu.watches {
		end()
	}
	blocked := make(chan struct{})
	w.mu.deaf, w.mu.watches = blocked, nil
	return func() { close(blocked) }
}

func (w *Wire) fault(call string) Fault {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.calls = append(w.mu.calls, call)
	s := w.mu.script
	if len(s) == 0 || !s[0].call.MatchString(call) {
		return Pass
	}
	w.mu.script = s[1:]
	return s[0].fault
}

// serve forwards a call to the member. It decodes Txn, Range and Watch requests. It decodes all
// other messages as emptypb.Empty, which preserves their content as unknown fields.
func (w *Wire) serve(_ any, client grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(client)
	var request any = new(emptypb.Empty)
	switch method {
	case musterpb.Sequence_Append_FullMethodName:
		return w.serveAppends(client)
	case pb.KV_Txn_FullMethodName:
		request = new(pb.TxnRequest)
	case pb.KV_Range_FullMethodName:
		request = new(pb.RangeRequest)
	case pb.Watch_Watch_FullMethodName:
		request = new(pb.WatchRequest)
	}
	if err := client.RecvMsg(request); err != nil {
		return err
	}
	fault := w.fault(path.Base(method) + keys(request))
	switch method {
	case pb.Watch_Watch_FullMethodName, pb.Lease_LeaseKeepAlive_FullMethodName:
		return fault(func() error { return w.stream(client, method, request) })
	}
	return w.relay(client, fault, func(ctx context.Context, answer any, opts ...grpc.CallOption) error {
		return w.member.Invoke(ctx, method, request, answer, opts...)
	})
}

// relay makes one call through a fault, and sends the answer to the client.
func (w *Wire) relay(
	client grpc.ServerStream, fault Fault, call func(context.Context, any, ...grpc.CallOption) error,
) error {
	answer := new(emptypb.Empty)
	ctx := context.WithoutCancel(client.Context())
	if ids := metadata.ValueFromIncomingContext(ctx, historyid.Key); len(ids) > 0 && !w.NoHistory.Load() {
		ctx = metadata.AppendToOutgoingContext(ctx, historyid.Key, ids[0])
	}
	var header, trailer metadata.MD
	retry.Sleep(ctx, time.Duration(w.latency.Load()))
	err := fault(func() error { return call(ctx, answer, grpc.Header(&header), grpc.Trailer(&trailer)) })
	if err != nil {
		if status.Code(err) == codes.FailedPrecondition {
			client.SetTrailer(metadata.MD{historyid.Key: trailer[historyid.Key]})
		}
		return err
	}
	retry.Sleep(ctx, time.Duration(w.latency.Load()))
	_ = client.SetHeader(metadata.MD{historyid.Key: header[historyid.Key]}) // fails after a stream's first answer
	return client.SendMsg(answer)
}

// serveAppends forwards each request on a stream of its own, so that a fault can send it late.
func (w *Wire) serveAppends(client grpc.ServerStream) error {
	w.Appenders.Add(1)
	defer w.Appenders.Add(-1)
	for {
		request := new(musterpb.AppendRequest)
		if err := client.RecvMsg(request); err != nil {
			return err
		}
		name := "Append "
		if len(request.GetValues()) == 0 {
			name = "Position "
		}
		fault := w.fault(name + string(request.GetPrefix()))
		if w.NoAppend.Load() {
			return status.Error(codes.Unimplemented, "unknown service")
		}

		err := w.relay(client, fault, func(ctx context.Context, answer any, opts ...grpc.CallOption) error {
			member, err := musterpb.NewSequenceClient(w.member).Append(ctx, opts...)
			if err != nil {
				return err
			}
			_ = member.Send(request) // RecvMsg reports the cause of a failure
			_ = member.CloseSend()
			if err := member.RecvMsg(answer); err != nil {
				return err
			}
			_, _ = member.Recv() // the stream's end fills in the header
			return nil
		})
		if err != nil {
			return err
		}
	}
}

func (w *Wire) stream(client grpc.ServerStream, method string, request any) error {
	ctx, cancel := context.WithCancel(client.Context())
	defer cancel()
	if method == pb.Watch_Watch_FullMethodName {
		w.admit(ctx, cancel)
	}
	member, err := w.member.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return err
	}
	go func() {
		for member.SendMsg(request) == nil && client.RecvMsg(request) == nil {
		}
	}()
	for err == nil {
		answer := new(emptypb.Empty)
		if err = member.RecvMsg(answer); err == nil {
			err = client.SendMsg(answer)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// admit registers a watch and waits until watches are unblocked.
func (w *Wire) admit(ctx context.Context, end context.CancelFunc) {
	w.mu.Lock()
	blocked := w.mu.deaf
	w.mu.watches = append(w.mu.watches, end)
	w.mu.Unlock()
	if blocked != nil {
		select {
		case <-blocked:
		case <-ctx.Done():
		}
	}
}

func keys(request any) (s string) {
	switch r := request.(type) {
	case *pb.RangeRequest:
		return " " + string(r.GetKey())
	case *pb.WatchRequest:
		return " " + string(r.GetCreateRequest().GetKey())
	case *pb.TxnRequest:
		for _, op := range slices.Concat(r.GetSuccess(), r.GetFailure()) {
			switch {
			case op.GetRequestPut() != nil:
				s += " put " + string(op.GetRequestPut().GetKey())
			case op.GetRequestDeleteRange() != nil:
				s += " del " + string(op.GetRequestDeleteRange().GetKey())
			case op.GetRequestRange() != nil:
				s += " get" + keys(op.GetRequestRange())
			default:
				s += keys(op.GetRequestTxn())
			}
		}
	}
	return s
}
