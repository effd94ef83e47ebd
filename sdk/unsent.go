package sdk

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// unsentDetail is the status detail with which a proxy reports that it did not send a write to any
// member.
const unsentDetail = "muster: not sent"

// markUnsent adds unsentDetail to an Unavailable status. It leaves errors that came from a member
// unchanged. Clients compare those errors exactly, and can already tell from them that the write
// was not executed.
func markUnsent(err error) error {
	s := status.Convert(err)
	if s.Code() != codes.Unavailable || strings.HasPrefix(s.Message(), "etcdserver: ") || isUnsent(s) {
		return err
	}
	marked, detailErr := s.WithDetails(wrapperspb.String(unsentDetail))
	if detailErr != nil {
		return err
	}
	return marked.Err()
}

func isUnsent(s *status.Status) bool {
	return slices.ContainsFunc(s.Details(), func(detail any) bool {
		v, ok := detail.(*wrapperspb.StringValue)
		return ok && v.GetValue() == unsentDetail
	})
}

// replyTime is the time allowed for a refusal to travel back to the caller. If a write is refused
// with less time than this left before its deadline, the caller may time out first and see an
// unknown outcome.
const replyTime = 200 * time.Millisecond

// beforeDeadline returns a context that ends shortly before the deadline of ctx. That leaves time
// to report a failure to a remote caller.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return ctx, func() {}
	}
	return context.WithDeadline(ctx, deadline.Add(-min(replyTime, time.Until(deadline)/4)))
}

// tooLateToResend reports whether to stop resending a write that every endpoint has refused. It
// returns true if the deadline is so close that the response to another attempt might not arrive in
// time.
func (f *failover) tooLateToResend(ctx context.Context, attempts int) bool {
	deadline, _ := ctx.Deadline()
	return time.Until(deadline) < replyTime && attempts >= len(f.Endpoints())
}
