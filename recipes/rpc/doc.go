// Package rpc serves etcd's lock and election services, v3lockpb.Lock and v3electionpb.Election, for clients in any
// language that speak gRPC and have no recipes of their own. They stand in the same lines as the users of packages lock and
// election, as etcdctl and `muster ctl lock`.
//
//	rpc.Register(grpcServer, func(context.Context) (*sdk.Client, error) { return client, nil })
//
// # In whose name
//
// The services have no rights of their own. What they do for a call they do with its context, and a member sees to it that
// requests with such a context are its caller's. So a caller can do here what it could do with keys, and nothing else.
//
// # What it promises
//
// What etcd's services do: a lease stands in a line once, so to lock twice with it is to lock once; the lock lasts until Unlock or
// until the lease ends. While a call waits its lease is renewed here; afterwards that is the client's task. A client that
// goes away while it waits leaves the line. A call returns a lock only after the quorum has confirmed its key, which etcd's Campaign
// doesn't ask for.
//
// The key of a waiting call is attached to the caller's lease. A member that stops withdraws its
// waiters. If it is killed, their keys stay until their leases end or the callers lock and unlock.
//
// Calls with the same lease share one key. If the call that created it gives up, the key is deleted,
// and the others rejoin the line at its end when the key they were waiting for is released. A
// repeated call rewrites the key once, so that a delayed cleanup of the original call cannot delete
// it, unless this server remembers granting it. The key's create revision does not change.
//
// Members of earlier releases and etcd's client-side mutex adopt the key without rewriting it. If a
// caller retries through one of them while the first member is frozen, that member's late cleanup
// can delete a key that is held, and a second caller then gets the lock. Retry with a new lease.
//
// Errors have etcd's texts. Where a lease is gone the code is NotFound, as for keys; etcd's services answer Unknown there.
//
// The .proto files have etcd's package, names and numbers; `make proto` makes the code from them.
package rpc
