// Package v3rpc, which may change in any release, implements etcd's v3 gRPC API on a Muster member.
// The services KV, Lease, Watch, Cluster, Maintenance, Auth and grpc.health.v1 are wire-compatible
// with etcd's clients.
//
// # Main types
//
//   - [Server] is the gRPC server with all services; [NewServer] takes a [Config].
//   - [Node] is the interface that the services need from the member. *node.Node implements it.
//   - [WatchServer] implements the Watch service on a watch.Hub.
//   - The access table ([access.Methods]) lists every method and the access it requires. Calls to
//     other methods are rejected, and NewServer fails if a service has a method not in the table.
//   - The error table (errors.go) maps Muster's errors to etcd's strings and codes.
//
// # Fast paths
//
// Put, Range and keep-alive requests are decoded in place (request.go), and their replies are built
// from stored bytes (reply.go). A put's message becomes the command's body unchanged, and a range's
// records are spliced into the reply as stored. Watch responses are assembled from events that were
// encoded once (watch.go). The KV methods bypass grpc's interceptors but not the guard: guard.hot
// is the only way to create such a handler. All other messages use ordinary protobuf. Counters are
// resolved once per method, and small calls create no timers.
//
// An append (sequence.go) is a request on a stream, but is admitted, limited and counted like a Txn.
//
// Tracing (traces.go) wraps the handlers, and costs nothing when it is disabled.
//
// # Limits
//
// The member's budget.Budget is divided among users (limits.go). A large reply waits for memory
// before it is built and stays charged until the transport has written it (reservation.go,
// estimate.go). A long scan waits for a concurrency slot, and a stream sends no faster than its
// client reads (limitedstream.go). Small calls bypass these limits.
//
// # Concurrency
//
// A Server is safe for concurrent use. It owns one goroutine, stopped by Shutdown, which ends the
// streams that require a leader when there is none. Each watch or keep-alive stream has a receiving
// goroutine that ends with the stream. Handlers share only the Node and the hub, which must be safe
// for concurrent use.
//
// # Invariants
//
//   - The executed request is the one that was validated: a request that is not canonically encoded
//     is re-encoded before it is proposed.
//   - A call that names a history ID is rejected if the cluster has since been restored or replaced
//     (history.go).
//   - A reply aliases immutable stored bytes or its own memory, never a request's buffer.
//   - A request's content is never logged, except for the users, roles and keys named in a change
//     of permissions (audit.go). Traces contain keys too. Neither contains values.
//   - A write is acknowledged only after Node.Propose has returned its result (member.go).
//
// docs/reference/etcd-api.md lists every call and field, and the differences from etcd.
package v3rpc
