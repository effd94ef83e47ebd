package access

import "github.com/musterhq/muster/internal/protocol/musterpb"

// Waits reports whether a call of the gRPC method with the given full name waits for events, and so
// stays open for as long as its client wants. Servers limit such calls separately, so that they
// cannot crowd out lease renewals or the calls that release a lock.
func Waits(method string) bool {
	switch method {
	case "/etcdserverpb.Watch/Watch", "/grpc.health.v1.Health/Watch",
		musterpb.Registry_Follow_FullMethodName, musterpb.Presence_Hold_FullMethodName,
		musterpb.Queue_Dispatch_FullMethodName,
		"/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign", "/v3electionpb.Election/Observe":
		return true
	}
	return false
}
