package sdk

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

type verdict uint8

const (
	final          verdict = iota // return the error to the caller
	tryNext                       // not executed, or safe to repeat: try another member
	reauthenticate                // token rejected: fetch a new one and retry
	unknown                       // a write that may have been executed
)

// classify decides what to do after a failed attempt. The "sent" argument is true if the request
// may have reached a member. The "read" argument is true if the request is safe to execute twice.
func classify(err error, sent, read bool) verdict {
	if o := (*otherCluster)(nil); errors.As(err, &o) {
		if read || !sent {
			return tryNext
		}
		return final
	}
	s, _ := status.FromError(err)
	switch s.Message() {
	// Members return these errors before they propose a request, so even a write can be retried.
	case rpctypes.ErrorDesc(rpctypes.ErrGRPCNoLeader), rpctypes.ErrorDesc(rpctypes.ErrGRPCNotSupportedForLearner):
		return tryNext
	// The leader rejected a membership change as unsafe. Any other member would do the same.
	case rpctypes.ErrorDesc(rpctypes.ErrGRPCUnhealthy):
		return final
	// A request with a bad token is rejected before it is executed, so it is safe to retry.
	case rpctypes.ErrorDesc(rpctypes.ErrGRPCInvalidAuthToken), rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthOldRevision),
		rpctypes.ErrorDesc(rpctypes.ErrGRPCUserEmpty):
		return reauthenticate
	}
	switch s.Code() {
	case codes.InvalidArgument, codes.NotFound, codes.FailedPrecondition, codes.OutOfRange, codes.AlreadyExists,
		codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented, codes.DataLoss:
		return final
	case codes.ResourceExhausted:
		// A member returns ResourceExhausted only before it executes a request. But gRPC itself can
		// return that code after execution, for example if the response exceeds MaxMsgSize.
		if read || strings.HasPrefix(s.Message(), "etcdserver: ") {
			return final
		}
		return unknown
	}
	if !sent || isUnsent(s) {
		return tryNext
	}
	if !read {
		return unknown
	}
	switch s.Code() {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		return tryNext
	}
	return final
}

// isOversized reports whether err is gRPC's rejection of the request for its size. Only the numbers
// in the text distinguish that from the rejection of a response, which follows the execution.
func (f *failover) isOversized(request any, err error) bool {
	const format = "grpc: received message larger than max (%d vs. %d)"
	var size, limit int
	_, err = fmt.Sscanf(status.Convert(err).Message(), format, &size, &limit)
	m, ok := request.(proto.Message)
	return err == nil && ok && size == proto.Size(m) && limit != f.cfg.MaxMsgSize
}

func isLearner(err error) bool {
	s, _ := status.FromError(err)
	return s.Message() == rpctypes.ErrorDesc(rpctypes.ErrGRPCNotSupportedForLearner)
}

func isNoLeader(err error) bool {
	return status.Convert(err).Message() == rpctypes.ErrorDesc(rpctypes.ErrGRPCNoLeader)
}

// canReopen reports whether a stream that failed with err may succeed if it is opened again.
func (f *failover) canReopen(ctx context.Context, err error) bool {
	if errors.Is(err, ErrClosed) || errors.Is(err, ErrCompacted) {
		return false
	}
	s, _ := status.FromError(err)
	switch classify(err, true, true) {
	case tryNext:
		return true
	case reauthenticate:
		return f.canRenewToken(ctx, "")
	}
	switch s.Code() {
	case codes.Internal, codes.Unknown, codes.Aborted:
		return true // a proxy or the transport broke the stream
	case codes.ResourceExhausted:
		return strings.HasPrefix(s.Message(), "etcdserver: ")
	}
	return false
}

// isRead reports whether the call can safely be executed twice. Only Resolve has a side effect, its fence.
func isRead(method string, args any) bool {
	switch method {
	case pb.KV_Range_FullMethodName,
		pb.Lease_LeaseTimeToLive_FullMethodName, pb.Lease_LeaseLeases_FullMethodName,
		pb.Cluster_MemberList_FullMethodName,
		pb.Maintenance_Status_FullMethodName, pb.Maintenance_Hash_FullMethodName, pb.Maintenance_HashKV_FullMethodName,
		pb.Auth_AuthStatus_FullMethodName, pb.Auth_Authenticate_FullMethodName,
		pb.Auth_UserGet_FullMethodName, pb.Auth_UserList_FullMethodName,
		pb.Auth_RoleGet_FullMethodName, pb.Auth_RoleList_FullMethodName,
		musterpb.Quota_QuotaList_FullMethodName, musterpb.Sequence_Resolve_FullMethodName,
		"/grpc.health.v1.Health/Check":
		return true
	case pb.KV_Txn_FullMethodName:
		t, ok := args.(*pb.TxnRequest)
		return ok && readOnly(t)
	case pb.Maintenance_Alarm_FullMethodName:
		a, ok := args.(*pb.AlarmRequest)
		return ok && a.GetAction() == pb.AlarmRequest_GET
	}
	return false
}

func readOnly(t *pb.TxnRequest) bool {
	for _, branch := range [][]*pb.RequestOp{t.GetSuccess(), t.GetFailure()} {
		for _, op := range branch {
			switch v := op.GetRequest().(type) {
			case *pb.RequestOp_RequestRange:
			case *pb.RequestOp_RequestTxn:
				if !readOnly(v.RequestTxn) {
					return false
				}
			default:
				return false
			}
		}
	}
	return true
}

// isSerializable reports whether t consists of serializable reads, and has at least one.
func isSerializable(t *pb.TxnRequest) bool {
	for _, branch := range [][]*pb.RequestOp{t.GetSuccess(), t.GetFailure()} {
		for _, op := range branch {
			if !op.GetRequestRange().GetSerializable() && !isSerializable(op.GetRequestTxn()) {
				return false
			}
		}
	}
	return len(t.GetSuccess())+len(t.GetFailure()) > 0
}

// needsLeader reports whether a member without a leader should reject the call instead of blocking.
// It is false for calls that a member serves locally.
func needsLeader(method string, args any) bool {
	switch {
	case method == pb.KV_Range_FullMethodName:
		r, ok := args.(*pb.RangeRequest)
		return !ok || !r.GetSerializable()
	case method == pb.KV_Txn_FullMethodName:
		t, ok := args.(*pb.TxnRequest)
		return !ok || !isSerializable(t)
	case method == pb.Cluster_MemberList_FullMethodName:
		r, ok := args.(*pb.MemberListRequest)
		return !ok || r.GetLinearizable()
	case strings.HasPrefix(method, "/etcdserverpb.Maintenance/"):
		return false
	}
	switch method {
	case musterpb.Queue_Dispatch_FullMethodName, musterpb.Registry_Follow_FullMethodName,
		musterpb.Sequence_Append_FullMethodName, musterpb.Sequence_Resolve_FullMethodName,
		musterpb.Quota_QuotaSet_FullMethodName, musterpb.Quota_QuotaRemove_FullMethodName, musterpb.Quota_QuotaList_FullMethodName:
		return true
	}
	return strings.HasPrefix(method, "/etcdserverpb.") || strings.HasPrefix(method, "/v3lockpb.") || strings.HasPrefix(method, "/v3electionpb.")
}

// withRequireLeader adds the metadata that makes a member without a leader reject the call.
func withRequireLeader(ctx context.Context) context.Context {
	if requiresLeader(ctx) {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
}

func requiresLeader(ctx context.Context) bool {
	md, _ := metadata.FromOutgoingContext(ctx)
	return len(md.Get(rpctypes.MetadataRequireLeaderKey)) > 0
}

// backoffDelay returns how long to wait after an attempt. The delay is zero until every member has
// been tried. It then starts at 25 ms and doubles with each attempt, up to 1 s. The jitter argument
// scales the result: 0 gives half of the delay, and 1 gives all of it.
func backoffDelay(attempt, members int, jitter float64) time.Duration {
	round := attempt + 1 - members
	if round < 0 {
		return 0
	}
	b := retry.Jittered(25*time.Millisecond, time.Second)
	b.Rand = func() float64 { return jitter }
	return b.Delay(round)
}
