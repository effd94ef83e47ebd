package ctl

import (
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/sdk"
)

// callEnrollment calls a method of the enrollment service within --command-timeout. It repeats a
// request whose reply was lost, which is safe for every method but TokenCreate.
func callEnrollment[Req, Resp any](ctx context.Context, v *invocation, m enrolladmin.Method[Req, Resp], req Req) (resp Resp, _ error) {
	conn, err := v.conn(ctx)
	if err != nil {
		return resp, err
	}
	ctx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	repeatable := string(m) != string(enrolladmin.TokenCreate)
	for backoff := retry.Jittered(50*time.Millisecond, time.Second); ; {
		resp, err = enrolladmin.Call(ctx, conn, m, req)
		if !repeatable || !errors.Is(err, sdk.ErrUnknownOutcome) || !backoff.Wait(ctx) {
			return resp, enrollmentError(err)
		}
	}
}

const adviceAdministrators = "only a user with the root role may manage tokens, identities and CAs: " +
	"ask an administrator"

// enrollmentError rewords an error of the enrollment service. The result wraps err.
func enrollmentError(err error) error {
	switch status.Code(err) {
	case codes.Unimplemented:
		return &failure{
			code: exitError, cause: err, text: "this endpoint does not support enrollment: it is an agent or etcd",
			hint: "set --endpoints to a member of Muster",
		}
	case codes.PermissionDenied:
		return &failure{code: exitError, cause: err, text: message(err), hint: adviceAdministrators}
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition:
		return &failure{code: exitError, cause: err, text: statusMessage(err)}
	default:
		return err
	}
}

// statusMessage returns the text that the server sent, without the status code and the prefix.
func statusMessage(err error) string {
	if s := interface{ GRPCStatus() *status.Status }(nil); errors.As(err, &s) {
		return strings.TrimPrefix(s.GRPCStatus().Message(), "muster: ")
	}
	return err.Error()
}

// optionalQueryTimeout limits a query whose answer only adds to a command's output.
const optionalQueryTimeout = 2 * time.Second

// queryOptional is callEnrollment for such a query.
func queryOptional[Req, Resp any](
	ctx context.Context, v *invocation, m enrolladmin.Method[Req, Resp], req Req,
) (resp Resp, _ error) {
	if _, err := v.open(ctx); err != nil {
		return resp, err
	}
	ctx, cancel := context.WithTimeout(ctx, optionalQueryTimeout)
	defer cancel()
	return callEnrollment(ctx, v, m, req)
}

// issuesCertificates reports whether the cluster is known to issue its own certificates.
func (v *invocation) issuesCertificates(ctx context.Context) bool {
	s, err := queryOptional(ctx, v, enrolladmin.TrustStatus, enroll.Empty{})
	return err == nil && s.Trust.Generation > 0
}

// notef writes advice or progress to standard error.
func (v *invocation) notef(format string, args ...any) { termescape.Fprintf(v.err, format, args...) }

// fromNanos converts a time in a replicated record. It maps 0 to the zero time.
func fromNanos(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns).Truncate(time.Second).UTC()
}
