// Package httpstatus maps errors to HTTP statuses, so that the same failure has the same status on
// all of Muster's own routes.
package httpstatus

import (
	"errors"
	"net/http"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/sdk"
)

// A Rule gives the status of the errors that match Err.
type Rule struct {
	Err    error
	Status int
}

// common holds the rules that apply to all routes.
//
// Errors about compacted or future revisions need no rule. If the client supplied the revision, the
// route checks that revision itself. Otherwise the server chose the revision, and chooses a new one
// when the client retries.
var common = []Rule{
	{sdk.ErrUnauthenticated, http.StatusUnauthorized},
	{rpctypes.ErrGRPCAuthOldRevision, http.StatusUnauthorized},
	{sdk.ErrPermissionDenied, http.StatusForbidden},
	{sdk.ErrLeaseNotFound, http.StatusNotFound},
	{sdk.ErrTooManyRequests, http.StatusTooManyRequests},
	{budget.ErrExhausted, http.StatusTooManyRequests},
	{sdk.ErrNoSpace, http.StatusInsufficientStorage},
	{rpctypes.ErrGRPCRequestTooLarge, http.StatusRequestEntityTooLarge},
	{rpctypes.ErrGRPCTooManyOps, http.StatusRequestEntityTooLarge},
	{rpctypes.ErrGRPCLeaseTTLTooLarge, http.StatusBadRequest},
	{sdk.ErrInvalid, http.StatusBadRequest},
}

// Of returns the HTTP status for err. It first looks for an [httpx.Error]. It then applies the
// given rules, which cover the errors specific to the calling API, and finally the common rules.
// The default is 503.
func Of(err error, own ...Rule) int {
	if e, ok := errors.AsType[*httpx.Error](err); ok {
		return e.Status
	}
	for _, rules := range [][]Rule{own, common} {
		for _, rule := range rules {
			if errors.Is(err, rule.Err) {
				return rule.Status
			}
		}
	}
	switch s := status.Convert(err); {
	case s.Code() == codes.InvalidArgument:
		return http.StatusBadRequest
	case s.Code() == codes.ResourceExhausted && strings.Contains(s.Message(), "larger than max"):
		return http.StatusRequestEntityTooLarge // gRPC has no dedicated code for this
	case s.Code() == codes.ResourceExhausted:
		return http.StatusTooManyRequests
	case errors.Is(err, sdk.ErrUnknownOutcome):
		return http.StatusGatewayTimeout
	}
	return http.StatusServiceUnavailable
}

// ReasonedDenial returns the member's message if it explains a permission error, and otherwise "".
// Members explain the refusals of an enrolled agent or a Unix user, which need more than a role.
func ReasonedDenial(err error) string {
	if remedy := relayed.Remedy(err); remedy != "" {
		return "permission denied: " + remedy
	}
	var s interface{ GRPCStatus() *status.Status }
	if errors.As(err, &s) && strings.HasPrefix(s.GRPCStatus().Message(), "etcdserver: permission denied: ") {
		return strings.TrimPrefix(s.GRPCStatus().Message(), "etcdserver: ")
	}
	return ""
}
