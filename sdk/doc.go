// Package sdk is Muster's client library. It provides keys, transactions, watches, leases and
// sessions over the etcd v3 gRPC API, and works with both Muster and etcd.
//
// Code belongs in this directory if every kind of client needs it. It must not link the server.
//
// # Main types
//
// A [Client] has one connection per endpoint, dialed on demand, and fails over between members.
// [Txn], [Op] and [Cmp] describe atomic changes. [Client.Watch] returns an iterator of [WatchBatch]
// values, each holding complete revisions. A [Session] keeps a lease alive and has a context that
// ends before the lease can expire. The recipes are built on sessions.
//
// # Failover and retries
//
// A client starts with a random endpoint. It moves to the next one when the member is unreachable,
// reports that it has no leader, is silent while another member responds, or does not answer a read
// within half of the time left until the deadline. Linearizable reads and all writes carry etcd's
// "hasleader" metadata, so a member without a leader rejects them at once. A call blocks until a
// member serves it or its deadline passes. If the context has no deadline, Config.Timeout applies.
//
// Reads are retried automatically. A write is retried only if it certainly was not executed: it was
// never sent, or a member rejected it before proposing it. Otherwise the error is
// [ErrUnknownOutcome]: the write may have been executed, may be executed later, or may never be.
// Reading again and retrying can apply a change twice, even with comparisons; [Update] avoids that.
// [IsTransient] distinguishes outages from permanent errors.
//
// If a member freezes, a client with several endpoints leaves it within a second. When a call and
// then a health check each meet 350 ms of silence, the client tries another member. If that one
// responds, it gets the waiting reads and all new calls. Writes in flight stay, because ending them
// would make their outcome unknown. If no other member responds first, the cluster may be
// overloaded, and calls cause no health checks for the next 20 s.
//
// Watches and keep-alives leave a frozen member within about 3 s: their health check follows 2 s of
// silence. A catalog that follows only the services in use receives a heartbeat every 5 s instead,
// and moves within about 7 s.
//
// A sole endpoint, or the cluster's stable address in a profile, may be a load balancer. If the
// member behind it is silent or has no leader, and no other endpoint answers, the client opens one
// spare connection to that endpoint. It switches if that reaches a different member with a leader.
// Otherwise it tries again after about 2 s, and at most 18 s apart from then on. With a sole
// endpoint, only an overdue renewal or heartbeat counts as silence. A client that merely watches
// reconnects when a ping goes unanswered, after about 13 s.
//
// Watches, caches, catalogs and registrars wait for a member of Muster that is slow but alive. While
// members refuse them, they share one backoff of up to 5 s. A client closes its unused connections to
// other members within a minute.
//
// # Cluster identity
//
// A client binds to the first cluster that responds: to its cluster ID and, if the members report
// one, to its history ID ([Client.History]). Such members reject a call that carries another
// history ID. The client also checks a member's identity before it writes or opens a stream on a
// new connection. A different cluster can respond for two reasons:
//
//   - The cluster was restored from a backup or bootstrapped again at the same addresses. The
//     client continues with the new cluster. Sessions, their locks, and watches end with
//     [ErrOtherCluster]. A watch's error also matches [ErrCompacted], because the remedy is the
//     same. Package [github.com/musterhq/muster/sdk/cache] reloads its keys automatically.
//   - The endpoints name two clusters by mistake. As long as a member of the first cluster
//     responds, the other cluster receives no writes. While none responds, calls fail with
//     ErrOtherCluster, which names both clusters. After 30 s the client treats the other cluster as
//     the successor of the first.
//
// When a cluster is replaced, a holder cannot know that its lock is gone until the new cluster
// first responds or the session's deadline passes, whichever comes first.
//
// # Errors
//
// A failed request returns an [*Error]. Use errors.Is to test for this package's sentinel errors
// and for context errors, and status.FromError to get the gRPC status that the member sent. An
// option that does not apply to a call is never ignored: the call fails with [ErrInvalid]. A lost
// session is never replaced automatically.
//
// # Concurrency
//
// Clients and sessions are safe for concurrent use. Close stops their background goroutines and
// waits for them. A watch runs in the goroutine that ranges over it and releases its resources when
// the loop ends.
package sdk
