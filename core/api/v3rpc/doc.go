// Package v3rpc is etcd's v3 gRPC interface over a Muster member: the services KV, Lease, Watch, Cluster, Maintenance,
// Auth and grpc.health.v1, byte for byte as etcd's clients know them.
//
// # Main types
//
//   - [Server] is the gRPC server with all services on it; [NewServer] takes a [Config].
//   - [Node] is what the services need of the member; *node.Node is one.
//   - [WatchServer] is the Watch service over a watch.Hub.
//   - The access table ([door.Methods]) lists every method and the access it requires. An unlisted method is refused,
//     and NewServer fails if a service has one, so every method has an explicit access rule.
//   - The error table (errors.go) is the one place where our errors become etcd's strings and codes.
//
// # What a hot call costs
//
// Put, Range and keep-alives are read in place (request.go) and answered from stored bytes (reply.go): a put's message
// becomes the command's body unchanged, a range's records are spliced into the reply as they are stored. Watch
// responses are put together from events that were encoded once (watch.go). The KV methods bypass grpc's interceptors
// but not the guard: guard.hot is the only way to make such a handler. All other messages are ordinary protobuf.
// Counters are resolved once per method; no small call makes a timer.
//
// Tracing (traces.go) wraps the handlers, and costs nothing when it is off.
//
// # Limits
//
// Calls share the member's budget.Budget by user (limits.go). A large reply waits for room before it is built and stays
// charged until the transport has written it (answer.go, estimate.go); a long scan waits for a turn; a stream sends no
// faster than its client reads (limitedstream.go). Small calls pass by all of this.
//
// # Concurrency
//
// A Server is safe for any number of goroutines. It owns one goroutine, stopped by Shutdown, which ends the streams of
// require-leader clients when there is no leader. Each watch or keep-alive stream has a receiving goroutine that ends
// with the stream. All others are grpc's. Handlers share nothing but the Node and the hub, which must be safe for
// concurrent use.
//
// # Invariants
//
//   - What was checked is what is executed: a request that isn't canonically encoded is re-encoded before it is
//     proposed.
//   - A call that names a history ID is executed in no other history (history.go).
//   - A reply aliases immutable stored bytes or its own memory, never a request's buffer.
//   - A request's content is never logged, except for the users, roles and keys named in a change of permissions
//     (audit.go). Traces contain keys too. Neither contains values.
//   - A write is acknowledged (member.go) with what Node.Propose returned, never before.
//
// # Differences from etcd
//
// docs/reference/etcd-api.md lists every call and field, and how it differs.
package v3rpc
