// Package sdk is Muster's client library: keys, transactions, watches, leases and sessions over etcd's v3 wire, on plain
// gRPC. It speaks to Muster and to etcd alike.
//
// # Main types
//
// [Client] holds one lazily made connection an endpoint and moves calls off members that don't serve. [Txn], [Op] and
// [Cmp] describe atomic changes. [Client.Watch] is an iterator of [WatchBatch], one batch for whole revisions.
// [Session] keeps a lease alive and owns a context that ends before the lease can; recipes are built on it.
//
// # Which member serves, and what is repeated
//
// A client starts at a random endpoint and stays with it until it is unreachable, answers "no leader", or is silent for
// half of a read's deadline; then the next endpoint takes over. Linearizable reads and all writes ask the member to refuse at once when
// it sees no leader (etcd's "hasleader" metadata). Calls wait for a member until their deadline, which is Config.Timeout
// from now when the context has none.
//
// Reads are repeated freely. A write is repeated only if it certainly wasn't executed: it never left this process, or a
// member refused it before proposing it. In every other case the error is [ErrUnknownOutcome]: the write may have
// happened, may happen later, or not at all. Reading again and retrying can apply a change twice,
// even with compares; [Update] does not. [IsTransient] tells outages from permanent errors.
//
// Watches and keep-alives leave a frozen member within about 3 s. To notice one, a client with
// several endpoints sends a health check when the connection of such a stream is silent for 2 s.
//
// # When another cluster answers
//
// A client binds to the cluster that answers it first: to its cluster ID and, with members that
// report one, to its history ([Client.History]). Such members refuse a call that is meant for another
// history. The client also asks who is there before it writes or opens a stream on a new connection.
// Two cases look alike at first:
//
//   - The cluster was restored from a backup or bootstrapped again, at the same addresses. The client
//     continues with the new one. Sessions, what they hold, and watches end with [ErrOtherCluster]. A
//     watch's error is also [ErrCompacted], because the remedy is the same. A
//     [github.com/musterhq/muster/sdk/cache] lists its prefix again by itself.
//   - The endpoints name two clusters by mistake. As long as a member of the first one answers, the
//     others get no writes. While none does, calls fail with ErrOtherCluster, which names both
//     clusters. After 30 s the client takes the other cluster for the successor of the first.
//
// Between the loss of a cluster and the first answer of the next one a holder can't know that its lock is gone: it believes in it
// until the session's deadline at most.
//
// # Errors
//
// Every error of a call is an [*Error]: errors.Is finds the sentinels of this package and context errors,
// status.FromError the gRPC status as the member sent it.
//
// # Concurrency
//
// A Client and a Session may be used by any number of goroutines. A Client owns one goroutine an endpoint, a
// Session one; Close stops and awaits them. A watch runs in the goroutine that ranges over it and leaves nothing behind.
// A Client runs further goroutines while it monitors streams or has abandoned leases to revoke.
//
// # Refused
//
// Options that don't apply to a call are refused by name, never ignored. A lost session is never replaced silently.
package sdk
