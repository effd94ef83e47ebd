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
// The marks described below are written, and abandoned keys deleted, in the name of the waiter's user.
// Members let only those who may write a key write or delete its marks.
//
// A call that waits at a member has its user's current permissions, so other changes of users and
// roles do not affect it. It fails within about a second if its user loses the permission, is
// deleted or gets another password. The member then withdraws the key that the call wrote, as root.
// This is the only thing that the services do with permissions other than the caller's.
//
// # What it promises
//
// What etcd's services do: a lease stands in a line once, so to lock twice with it is to lock once; the lock lasts until Unlock or
// until the lease ends. While a call waits its lease is renewed here; afterwards that is the client's task. A client that
// goes away while it waits leaves the line. A call returns a lock only after the quorum has confirmed its key, which etcd's Campaign
// doesn't ask for.
//
// # Abandoned calls
//
// The key of a waiting call is attached to the caller's lease. A member that stops withdraws its
// waiters. A member also keeps a mark under _muster/waiting/ for each waiting call, on a 5 s lease.
// If it is killed, frozen or cut off, [Sweep] on the other members deletes the keys whose marks
// have expired. The key of a call without a lease needs no mark: it waits on a 5 s lease, as in
// package lock.
//
// Calls with the same lease share one key. Of two such calls, either keeps its place when the other
// gives up. With more, or if both arrive within moments of each other, the remaining calls may have
// to rejoin the line at its end.
//
// etcd's client-side mutex and members of earlier releases adopt an existing key without writing
// it, so a key at the front of the line may be held even though its call was abandoned. An abandoned
// key therefore stays until its lease ends, or until its owner locks and unlocks, in these cases:
//
//   - It reaches the front before its mark has expired.
//   - Its user lost the permission, and the key reached the front, or its member was killed, before
//     it was withdrawn.
//   - The key has no mark, and its member was killed or its user lost the permission; the call then
//     fails only at its turn. There is no mark if the store was full, the key is longer than 4 KiB,
//     or authentication is enabled and a member still runs an earlier release.
//   - It is at the front when its member withdraws it, and another call has shared it, or the member
//     was suspended or needed more than a second (5 s if the key never waited).
//
// Two races remain, both as in etcd. A running member deletes the key of a call that gives up just
// as it is granted; a retry through etcd's mutex or an earlier release that overtakes this deletion
// loses its key. And etcd's client-side Campaign does not check its key after waiting, so it does
// not notice that a key that it adopted was withdrawn. Use a new lease for such retries.
//
// Errors have etcd's texts. Where a lease is gone the code is NotFound, as for keys; etcd's services answer Unknown there.
//
// The .proto files have etcd's package, names and numbers; `make proto` makes the code from them.
package rpc
