package httpstatus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/sdk"
)

func TestOf(t *testing.T) {
	for want, errs := range map[int][]error{
		400: {sdk.ErrInvalid, rpctypes.ErrGRPCLeaseTTLTooLarge, rpctypes.ErrGRPCEmptyKey},
		401: {sdk.ErrUnauthenticated, rpctypes.ErrGRPCAuthOldRevision},
		403: {sdk.ErrPermissionDenied},
		404: {sdk.ErrLeaseNotFound},
		409: {io.EOF, errors.Join(sdk.ErrNoSpace, io.EOF)},
		410: {httpx.Errorf(410, "%w", io.EOF)},
		413: {rpctypes.ErrGRPCRequestTooLarge, rpctypes.ErrGRPCTooManyOps, status.Error(codes.ResourceExhausted, "grpc: received message larger than max (9 vs. 8)")},
		429: {sdk.ErrTooManyRequests, budget.ErrExhausted, signin.ErrDelayed},
		503: {sdk.ErrUnavailable, sdk.ErrNoLeader, sdk.ErrCompacted, context.DeadlineExceeded, binding.ErrOtherCluster},
		504: {errors.Join(sdk.ErrUnknownOutcome, context.DeadlineExceeded)},
		507: {errors.Join(sdk.ErrQuotaExceeded, sdk.ErrNoSpace, rpctypes.ErrGRPCNoSpace)},
	} {
		for _, err := range errs {
			if got := Of(fmt.Errorf("call: %w", err), Rule{io.EOF, 409}); got != want {
				t.Errorf("Of(%v) = %d, want %d", err, got, want)
			}
		}
	}
}
