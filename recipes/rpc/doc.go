// Package rpc, which may change in any release, serves etcd's lock and election services,
// v3lockpb.Lock and v3electionpb.Election, for gRPC clients in any language. They share their wait
// queues with the packages lock and election, with etcdctl and with `muster ctl lock`.
//
//	rpc.Register(grpcServer, func(context.Context) (*sdk.Client, error) { return client, nil })
//
// # Permissions
//
// The services make all requests with the call's context, which a member executes with the caller's
// permissions. A caller can therefore do only what it could do with the keys directly. A member
// also acts as the waiter's user when it writes the marks described below and when it deletes
// abandoned keys. Writing or deleting a mark requires permission to write the waiter's key.
//
// A call that waits at a member has its user's current permissions, so other changes of users and
// roles do not affect it. It fails within about a second if its user loses the permission, is
// deleted or gets another password. The member then acts as root to withdraw the call's key. This
// is the only thing that the services do with permissions other than the caller's.
//
// # Guarantees
//
// As in etcd, a lease has one key per wait queue, so locking twice with it is the same as locking
// once. The lock lasts until Unlock or until the lease ends. The server renews the lease while a
// call waits; afterwards the client must renew it. A client that disconnects while it waits leaves
// the queue. Unlike etcd's Campaign, a call succeeds only after a quorum has confirmed its key.
//
// # Abandoned calls
//
// The key of a waiting call is attached to the caller's lease. A member that stops withdraws its
// waiters. For each waiting call, a member also keeps a mark: a key under _muster/waiting/ on a 5 s
// lease. If the member is killed, frozen or cut off, [Sweep] on the other members deletes the keys
// whose marks have expired. The key of a call without a lease needs no mark: it waits on a 5 s
// lease, as in package lock.
//
// Calls with the same lease share one key. If there are two such calls and one gives up, the other
// keeps its place. If there are more, or if the two arrive within moments of each other, the
// remaining calls may have to rejoin the queue at its end.
//
// etcd's client-side mutex adopts an existing key without writing it, so a key at the front of the
// queue may be held even though its call was abandoned. An abandoned key therefore stays until its
// lease ends, or until its owner locks and unlocks, in these cases:
//
//   - It reaches the front before its mark has expired.
//   - Its user lost the permission, and before the key could be withdrawn, it reached the front or
//     its member was killed.
//   - The key has no mark, and its member was killed or its user lost the permission; the call then
//     fails only at its turn. There is no mark if the store was full, or the key is longer than 4
//     KiB.
//   - It is at the front when its member tries to withdraw it, and one of these is true: another
//     call has shared the key, the member was suspended, or the withdrawal took more than a second
//     (5 s if the key never waited).
//
// Two races remain, as in etcd. First, if a call gives up just as it is granted, its member deletes
// the key. A retry through etcd's mutex may adopt the key just before, and so lose it. Second,
// etcd's client-side Campaign does not check its key after waiting, so it misses the withdrawal of
// an adopted key. Use a new lease for such retries.
//
// Errors have etcd's texts. A missing lease has the code NotFound, as in the KV service; etcd's
// services return Unknown.
//
// The .proto files have etcd's package, names and numbers; `make proto` generates the code.
package rpc
