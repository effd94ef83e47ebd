package sdk

import (
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
)

// IsTransient reports whether err was caused by an outage, an election or overload, so that the
// same call may succeed later. A wrong password, a missing permission, an invalid argument, an
// exceeded quota and a closed client are permanent. [ErrUnknownOutcome] is transient, but the write
// may have been executed: see [Client.Txn] before repeating it.
func IsTransient(err error) bool {
	is := func(target error) bool { return errors.Is(err, target) }
	switch {
	case is(ErrClosed), is(ErrUnauthenticated), is(ErrPermissionDenied), is(ErrInvalid), is(ErrNoSpace):
		return false
	case is(ErrUnavailable), is(ErrNoLeader), is(ErrUnknownOutcome), is(ErrTooManyRequests):
		return true
	}
	// Check the gRPC status too, because the error of a broken stream matches no sentinel error.
	e, ok := errors.AsType[*Error](err)
	if !ok {
		return false
	}
	unanswered := e.Method == pb.Lease_LeaseKeepAlive_FullMethodName && e.Status.Code() == codes.DeadlineExceeded
	return unanswered || e.Status.Code() == codes.Unavailable
}
