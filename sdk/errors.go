package sdk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

var (
	// ErrClosed is returned by calls on a closed Client.
	ErrClosed = errors.New("sdk: client is closed")
	// ErrNoEndpoints reports that the configuration has no endpoint.
	ErrNoEndpoints = errors.New("sdk: no endpoints; set Config.Endpoints, such as [\"127.0.0.1:2379\"]")
	// ErrUnknownOutcome reports that a write was sent but no response arrived. The write may have
	// been executed, or may be executed later. See [Client.Txn] before retrying it.
	ErrUnknownOutcome = errors.New("sdk: outcome of the write is unknown")
	// ErrUnavailable reports that no member accepted the call before its deadline. The call was not
	// executed.
	ErrUnavailable = errors.New("sdk: no member could serve the call")
	// ErrNoLeader reports that the member has no leader. The call was not executed.
	ErrNoLeader = errors.New("sdk: cluster has no leader")
	// ErrCompacted reports that the requested revision has been compacted. See also
	// [CompactedError].
	ErrCompacted = errors.New("sdk: revision has been compacted")
	// ErrFutureRevision reports that the requested revision does not exist yet.
	ErrFutureRevision = errors.New("sdk: revision is in the future")
	// ErrLeaseNotFound reports that the lease has expired, was revoked, or never existed.
	ErrLeaseNotFound = errors.New("sdk: lease not found")
	// ErrLeaseExists reports that a lease with the requested ID already exists.
	ErrLeaseExists = errors.New("sdk: lease already exists")
	// ErrPermissionDenied reports that the user lacks a permission for the key or range.
	ErrPermissionDenied = errors.New("sdk: permission denied")
	// ErrUnauthenticated reports that the user name or password is wrong or missing.
	ErrUnauthenticated = errors.New("sdk: not authenticated")
	// ErrNoSpace reports that the quota of the cluster or of a prefix is exceeded. See also
	// [ErrQuotaExceeded].
	ErrNoSpace = errors.New("sdk: database space exceeded")
	// ErrQuotaExceeded reports that a write was rejected because it would exceed a prefix quota.
	// The message names the prefix, its usage and its limit. The error also matches [ErrNoSpace].
	ErrQuotaExceeded = errors.New("sdk: prefix quota exceeded")
	// ErrTooManyRequests reports that the member is overloaded. The call was not executed.
	ErrTooManyRequests = errors.New("sdk: too many requests")
	// ErrKeyNotFound reports that a put used WithIgnoreValue or WithIgnoreLease on a key that does
	// not exist.
	ErrKeyNotFound = errors.New("sdk: key not found")
	// ErrWatchCanceled reports that the member ended a watch permanently, or keeps refusing it
	// because of a limit. The message gives the reason.
	ErrWatchCanceled = errors.New("sdk: watch canceled by the member")
	// ErrSessionLost is the cause that [Session.Context] reports once the session's lease can no
	// longer be relied on.
	ErrSessionLost = binding.ErrSessionLost
	// ErrSessionClosed is the cause that [Session.Context] reports after Close or Orphan.
	ErrSessionClosed = errors.New("sdk: session is closed")
	// ErrInvalid reports an invalid argument or option. No request was sent.
	ErrInvalid = errors.New("sdk: invalid argument")
)

// sentinels maps the error messages that members send to sentinel errors. These messages are part
// of the protocol.
var sentinels = map[string]error{
	rpctypes.ErrorDesc(rpctypes.ErrGRPCCompacted):              ErrCompacted,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCFutureRev):              ErrFutureRevision,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCLeaseNotFound):          ErrLeaseNotFound,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCLeaseExist):             ErrLeaseExists,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCPermissionDenied):       ErrPermissionDenied,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthFailed):             ErrUnauthenticated,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCUserEmpty):              ErrUnauthenticated,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCInvalidAuthToken):       ErrUnauthenticated,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCNoSpace):                ErrNoSpace,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCRequestTooManyRequests): ErrTooManyRequests,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCKeyNotFound):            ErrKeyNotFound,
	rpctypes.ErrorDesc(rpctypes.ErrGRPCNoLeader):               ErrNoLeader,
}

func sentinelFor(s *status.Status) error {
	if err, ok := sentinels[s.Message()]; ok {
		return err
	}
	switch s.Code() {
	case codes.ResourceExhausted:
		if strings.HasPrefix(s.Message(), rpctypes.ErrorDesc(rpctypes.ErrGRPCRequestTooManyRequests)) {
			return ErrTooManyRequests
		}
	case codes.PermissionDenied:
		return ErrPermissionDenied
	case codes.Unauthenticated:
		return ErrUnauthenticated
	}
	return nil
}

// An Error describes a failed call. errors.Is matches it against this package's sentinel errors,
// context errors and the gRPC status error. status.FromError returns the status that the member
// sent.
type Error struct {
	Method   string // full gRPC method name, such as "/etcdserverpb.KV/Put"
	Endpoint string // the member that was called; empty if none
	Status   *status.Status
	kinds    []error
	subject  string // for a denied call, describes its user and keys
}

// Error returns the member's message. The message has an explanatory prefix if the call's outcome
// is unknown or no member was available.
func (e *Error) Error() string {
	var b strings.Builder
	for _, k := range e.kinds {
		if errors.Is(k, ErrUnknownOutcome) || errors.Is(k, ErrUnavailable) {
			fmt.Fprintf(&b, "%v: ", k)
		}
	}
	b.WriteString(e.Method[strings.LastIndexByte(e.Method, '/')+1:])
	// Port 0 marks a placeholder for a connection from Config.Dial, which means nothing to a reader.
	if e.Endpoint != "" && !strings.HasSuffix(e.Endpoint, ":0") {
		b.WriteString(" on " + e.Endpoint)
	}
	message := cmp.Or(relayed.Admission(e), e.Status.Message())
	if denial, ok := errors.AsType[localnode.Denial](e); ok {
		message = denial.Error()
	}
	b.WriteString(": " + message)
	if e.subject != "" {
		b.WriteString(" (" + e.subject + ")")
	}
	if remedy := relayed.Remedy(e); remedy != "" {
		b.WriteString(": " + remedy)
	}
	return b.String()
}

// GRPCStatus returns e.Status, for status.FromError and status.Code.
func (e *Error) GRPCStatus() *status.Status { return e.Status }

// Unwrap returns the status error and the sentinel and context errors that e matches.
func (e *Error) Unwrap() []error { return append([]error{e.Status.Err()}, e.kinds...) }

// orBetter returns the more informative of the errors of two failed attempts. If they rank equally,
// it returns the newer one. A member's response ranks above a connection failure, which ranks above
// a timeout.
func (e *Error) orBetter(next *Error) *Error {
	if e == nil || next.rank() >= e.rank() {
		return next
	}
	return e
}

func (e *Error) rank() int {
	switch {
	case strings.HasPrefix(e.Status.Message(), "etcdserver: "):
		return 2
	case e.Status.Code() != codes.DeadlineExceeded && e.Status.Code() != codes.Canceled:
		return 1
	}
	return 0
}

// newError wraps the error that the given gRPC method returned at the given endpoint. The result
// also matches each error in kinds.
func newError(ctx context.Context, method, endpoint string, err error, kinds ...error) *Error {
	s, ok := status.FromError(err)
	if !ok {
		s = status.FromContextError(err)
	}
	if k := sentinelFor(s); k != nil {
		kinds = append(kinds, k)
	}
	if s.Code() == codes.ResourceExhausted && strings.HasPrefix(s.Message(), "etcdserver: prefix quota exceeded") {
		kinds = append(kinds, ErrQuotaExceeded, ErrNoSpace)
	}
	if o := (*otherCluster)(nil); errors.As(err, &o) {
		kinds = append(kinds, o)
	}
	switch {
	case s.Code() == codes.DeadlineExceeded || errors.Is(ctx.Err(), context.DeadlineExceeded):
		kinds = append(kinds, context.DeadlineExceeded)
	case ctx.Err() != nil:
		kinds = append(kinds, context.Canceled)
	}
	if ctx.Err() != nil {
		if cause := context.Cause(ctx); !errors.Is(cause, ctx.Err()) {
			kinds = append(kinds, cause)
		}
	}
	return &Error{Method: method, Endpoint: endpoint, Status: s, kinds: kinds}
}

// A CompactedError ends a watch whose next revision has been compacted. It matches [ErrCompacted].
type CompactedError struct {
	// CompactRevision is the oldest revision that can still be read or watched.
	CompactRevision int64
}

func (e *CompactedError) Error() string {
	return fmt.Sprintf("%v; read the keys again and restart the watch at or above revision %d", ErrCompacted, e.CompactRevision)
}

// Is reports whether target is [ErrCompacted].
func (e *CompactedError) Is(target error) bool { return target == ErrCompacted }

// GRPCStatus returns the status of a unary read at a compacted revision.
func (e *CompactedError) GRPCStatus() *status.Status {
	return status.New(codes.OutOfRange, rpctypes.ErrorDesc(rpctypes.ErrGRPCCompacted))
}
