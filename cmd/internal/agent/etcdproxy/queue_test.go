package etcdproxy

import (
	"context"
	"io"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A scriptedQueue is a member's Queue service that accepts every stream, and runs the function.
type scriptedQueue func(musterpb.Queue_DispatchServer) error

func (q scriptedQueue) Dispatch(s musterpb.Queue_DispatchServer) error {
	if _, err := s.Recv(); err != nil {
		return err
	}
	if err := s.Send(wrapperspb.Bytes(nil)); err != nil {
		return err
	}
	return q(s)
}

func echoQueue(s musterpb.Queue_DispatchServer) error {
	for {
		m, err := s.Recv()
		if err == nil {
			err = s.Send(m)
		}
		if err != nil {
			return ignoreEOF(err)
		}
	}
}

func newQueueRig(t *testing.T, q scriptedQueue) *rig {
	r := newTightRig(t)
	r.services = append(r.services, func(s grpc.ServiceRegistrar) { musterpb.RegisterQueueServer(s, q) })
	r.bootstrap()
	r.dropLink()
	r.awaitAdoption()
	return r
}

func (r *rig) openQueue(ctx context.Context) (musterpb.Queue_DispatchClient, error) {
	s := must.Get(musterpb.NewQueueClient(r.through.conn).Dispatch(ctx))
	_ = s.Send(wrapperspb.Bytes([]byte("app/q/"))) // Recv reports a failure
	_, err := s.Recv()
	return s, err
}

func TestAMemberWithoutTheQueueServiceIsReportedAsSuch(t *testing.T) {
	r := newRig(t)
	_, err := r.openQueue(r.ctx)
	r.wantCode("opening", err, codes.Unimplemented)
}

func TestAHalfClosedQueueStreamGetsItsReplies(t *testing.T) {
	r := newQueueRig(t, echoQueue)
	s := must.Get(r.openQueue(r.ctx))
	r.wantError("sending", s.Send(wrapperspb.Bytes([]byte("a"))), nil)
	r.wantError("closing", s.CloseSend(), nil)

	if got, err := s.Recv(); string(got.GetValue()) != "a" {
		t.Errorf("got %v, %v; want a", got, err)
	}
	_, err := s.Recv()
	r.wantError("the end", err, io.EOF)
}

func TestAnInterruptedQueueStreamDeclinesNothing(t *testing.T) {
	slot.Parallel(t)
	for name, interrupt := range map[string]func(*rig){
		"the member is lost": (*rig).dropLink,
		"the agent stops":    func(r *rig) { r.proxy.stop() },
	} {
		t.Run(name, func(t *testing.T) {
			r := newQueueRig(t, echoQueue)
			s := must.Get(r.openQueue(r.ctx))
			interrupt(r)

			_, err := s.Recv()
			r.wantCode("the end", err, codes.Unavailable)
			if got := s.Trailer(); len(got) > 0 {
				t.Errorf("got the trailer %v, want none", got)
			}
		})
	}
}

func TestQueueStreamsCountAgainstTheBudget(t *testing.T) {
	large := wrapperspb.Bytes(make([]byte, 600<<10))
	r := newQueueRig(t, echoQueue)
	ctx, leave := context.WithCancel(r.ctx)
	defer leave()
	s, inbound := must.Get(r.openQueue(ctx)), r.cfg.Budget.Inbound()

	account := budget.Account("", r.addr)
	a, b := inbound.Open(account, nil), inbound.Open(account, nil)
	a.Charge(testBudget)
	b.Charge(testBudget)
	r.wantError("sending a small request", s.Send(wrapperspb.Bytes([]byte("a"))), nil)
	must.Get(s.Recv())
	r.wantError("sending a large request", s.Send(large), nil)
	r.await("the large request waits", func() bool { return inbound.Stats().Waiting > 0 })

	a.Close()
	b.Close()
	r.await("only the unread reply is charged", func() bool {
		return r.cfg.Budget.Stats().Used > 0 && inbound.Stats().Used == 0
	})
	leave()
	r.awaitEmptyBudget()

	s = must.Get(r.openQueue(r.ctx))
	_ = s.Send(wrapperspb.Bytes(make([]byte, r.cfg.MaxRequestBytes))) // Recv reports the failure
	_, err := s.Recv()
	r.wantCode("an oversized request", err, codes.ResourceExhausted)
}

func TestAQueueRequestStaysChargedWhileTheMemberDoesNotRead(t *testing.T) {
	r := newQueueRig(t, func(s musterpb.Queue_DispatchServer) error {
		<-s.Context().Done()
		return nil
	})
	ctx, leave := context.WithCancel(r.ctx)
	defer leave()

	for range 3 {
		s := must.Get(r.openQueue(ctx))
		r.wantError("sending", s.Send(wrapperspb.Bytes(make([]byte, 1900<<10))), nil)
	}
	r.await("a request waits", func() bool { return r.cfg.Budget.Inbound().Stats().Waiting > 0 })
	leave()
	r.awaitEmptyBudget()
}
