package v3rpc

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/protocol/sequence"
)

// A translation maps an internal error to the error that etcd's clients expect. Clients match on
// both the message and the code.
type translation struct{ ours, wire error }

// errorTable maps internal errors to gRPC statuses.
//
// Two rows differ from etcd: "too many requests" and "not enough started members". By mistake,
// etcd's server returns the client-side values of these errors, which gRPC sends with the code
// Unknown. Here they have the codes that etcd declares for them.
func errorTable() []translation {
	return []translation{
		{mvcc.ErrCompacted, rpctypes.ErrGRPCCompacted},
		{mvcc.ErrFutureRev, rpctypes.ErrGRPCFutureRev},

		{machine.ErrEmptyKey, rpctypes.ErrGRPCEmptyKey},
		{machine.ErrKeyNotFound, rpctypes.ErrGRPCKeyNotFound},
		{machine.ErrValueProvided, rpctypes.ErrGRPCValueProvided},
		{machine.ErrLeaseProvided, rpctypes.ErrGRPCLeaseProvided},
		{machine.ErrTooManyOps, rpctypes.ErrGRPCTooManyOps},
		{machine.ErrDuplicateKey, rpctypes.ErrGRPCDuplicateKey},
		{machine.ErrInvalidSortOption, rpctypes.ErrGRPCInvalidSortOption},
		{machine.ErrNoSpace, rpctypes.ErrGRPCNoSpace},
		{machine.ErrCorrupt, rpctypes.ErrGRPCCorrupt},
		{machine.ErrResponseTooLarge, status.Error(codes.ResourceExhausted, "muster: "+machine.ErrResponseTooLarge.Error())},

		{lease.ErrNotFound, rpctypes.ErrGRPCLeaseNotFound},
		{node.ErrLeaseNotFound, rpctypes.ErrGRPCLeaseNotFound},
		{lease.ErrExists, rpctypes.ErrGRPCLeaseExist},
		{lease.ErrTTLTooLarge, rpctypes.ErrGRPCLeaseTTLTooLarge},

		{membership.ErrIDRemoved, rpctypes.ErrGRPCMemberNotFound},
		{membership.ErrIDNotFound, rpctypes.ErrGRPCMemberNotFound},
		{membership.ErrIDExists, rpctypes.ErrGRPCMemberExist},
		{membership.ErrPeerURLExists, rpctypes.ErrGRPCPeerURLExist},
		{membership.ErrNotLearner, rpctypes.ErrGRPCMemberNotLearner},
		{membership.ErrTooManyLearners, rpctypes.ErrGRPCTooManyLearners},
		// etcd has no error for removing the last voter: it panics instead.
		{membership.ErrLastVoter, rpctypes.ErrGRPCMemberNotEnoughStarted},
		{node.ErrNotEnoughStarted, rpctypes.ErrGRPCMemberNotEnoughStarted},
		{node.ErrUnhealthy, rpctypes.ErrGRPCUnhealthy},
		{node.ErrLearnerNotReady, rpctypes.ErrGRPCLearnerNotReady},
		{node.ErrBadTransferee, rpctypes.ErrGRPCBadLeaderTransferee},
		{node.ErrTransferTimeout, status.Error(codes.Unknown, "etcdserver: request timed out, leader transfer took too long")},
		// etcd has no equivalent error: it drops a concurrent membership change, which then times
		// out.
		{node.ErrChangeInProgress, status.Error(codes.Unavailable, "muster: "+node.ErrChangeInProgress.Error())},

		{machine.ErrMixedReleases, status.Error(codes.FailedPrecondition, "muster: "+machine.ErrMixedReleases.Error())},
		{auth.ErrRootUserNotExist, rpctypes.ErrGRPCRootUserNotExist},
		{auth.ErrRootRoleNotExist, rpctypes.ErrGRPCRootRoleNotExist},
		{auth.ErrUserExists, rpctypes.ErrGRPCUserAlreadyExist},
		{auth.ErrUserEmpty, rpctypes.ErrGRPCUserEmpty},
		{auth.ErrUserNotFound, rpctypes.ErrGRPCUserNotFound},
		{auth.ErrRoleExists, rpctypes.ErrGRPCRoleAlreadyExist},
		{auth.ErrRoleEmpty, rpctypes.ErrGRPCRoleEmpty},
		{auth.ErrRoleNotFound, rpctypes.ErrGRPCRoleNotFound},
		{auth.ErrRoleNotGranted, rpctypes.ErrGRPCRoleNotGranted},
		{auth.ErrPermissionNotGiven, rpctypes.ErrGRPCPermissionNotGiven},
		{auth.ErrPermissionNotGranted, rpctypes.ErrGRPCPermissionNotGranted},
		{auth.ErrPermissionDenied, rpctypes.ErrGRPCPermissionDenied},
		{auth.ErrNotEnabled, rpctypes.ErrGRPCAuthNotEnabled},
		{auth.ErrInvalidManagement, rpctypes.ErrGRPCInvalidAuthMgmt},
		{auth.ErrOldRevision, rpctypes.ErrGRPCAuthOldRevision},
		{auth.ErrFailed, rpctypes.ErrGRPCAuthFailed},
		{authn.ErrInvalidToken, rpctypes.ErrGRPCInvalidAuthToken},

		{access.ErrUnauthenticated, rpctypes.ErrGRPCUserEmpty},
		{access.ErrThrottled, rpctypes.ErrGRPCRequestTooManyRequests},
		{access.ErrForbidden, rpctypes.ErrGRPCPermissionDenied},

		{node.ErrNoLeader, rpctypes.ErrGRPCNoLeader},
		{node.ErrNotLeader, rpctypes.ErrGRPCNotLeader},
		{node.ErrLeaderChanged, rpctypes.ErrGRPCLeaderChanged},
		{node.ErrTooManyRequests, rpctypes.ErrGRPCRequestTooManyRequests},
		{node.ErrTimeout, rpctypes.ErrGRPCTimeout},
		{node.ErrStopped, rpctypes.ErrGRPCStopped},
	}
}

// detailedErrors lists the errors that are sent with their own text, because the text names a key
// prefix, an identity or a feature. A ResourceExhausted message must begin with "etcdserver: ". Only
// then do released SDKs conclude that the write was definitely not executed.
var detailedErrors = [...]struct {
	ours   error
	code   codes.Code
	source string
}{
	{machine.ErrQuotaExceeded, codes.ResourceExhausted, "etcdserver: "},
	{machine.ErrQuotaInvalid, codes.InvalidArgument, "muster: "},
	{machine.ErrQuotaNotFound, codes.NotFound, "muster: "},
	{machine.ErrHostRule, codes.PermissionDenied, "etcdserver: "},
	{sequence.ErrUnrelated, codes.FailedPrecondition, "muster: "},
	{machine.ErrLevelHeld, codes.FailedPrecondition, "muster: "},
	{auth.ErrRoleRefused, codes.FailedPrecondition, "muster: "},
	{auth.ErrIdentity, codes.FailedPrecondition, "muster: "},
	{authn.ErrCertificate, codes.Unauthenticated, "muster: "},
}

// Status converts err to the status that a gRPC client would receive, for use by other protocols.
func Status(err error) error { return toStatus(err) }

// toStatus converts err to a gRPC status. Statuses are returned unchanged, as are context errors,
// which grpc maps itself. Unrecognized errors become Unknown with their text, as in etcd.
func toStatus(err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	for _, t := range detailedErrors {
		if errors.Is(err, t.ours) {
			return status.Error(t.code, t.source+err.Error())
		}
	}
	for _, t := range errorTable() {
		if errors.Is(err, t.ours) {
			return t.wire
		}
	}
	if errors.Is(err, access.ErrUnavailable) {
		return status.Error(codes.Unavailable, "muster: "+err.Error())
	}
	return status.Error(codes.Unknown, err.Error())
}
