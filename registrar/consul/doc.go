// Package consul, which may change in any release, serves the parts of Consul's HTTP API that are
// used for service discovery and configuration, so that Consul clients work unchanged.
//
//   - /v1/health and /v1/catalog are served from the in-memory catalog (reads.go), with blocking
//     queries (blocking.go).
//   - /v1/agent registers services with this host's registrar and saves the registrations on disk
//     (agent.go, registrations.go).
//   - /v1/session stores sessions (session.go, session_create.go). The cluster's leader frees the
//     keys of those that end; see package consulstate.
//   - /v1/kv reads and writes the store's keys that do not begin with a slash (kv.go,
//     kv_read.go).
//   - /v1/txn, and PUT on /v1/kv, read a snapshot (kv_snapshot.go), apply Consul's rules to it in
//     memory (txn_eval.go) and commit the net effect under guards (txn_commit.go).
//
// The service mesh and other routes return an error that names them as unsupported.
// routes.go has the routing table.
//
// # Rare differences from Consul
//
// docs/reference/consul.md lists the others.
//
//   - The index of a missing key or of a prefix rises only when that result changes, or has changed
//     and changed back. For sessions and the catalog, it may also rise after an unrelated write.
//   - The status routes refuse another data centre, because a link does not know its members.
//   - The catalog and health routes show the stored form of a name or ID with a control character.
//   - If a TCP and a UDP port share a name, Ports lists only one.
//   - A node whose agent has recorded no address is listed only while it has services, and has the
//     address of one of them.
//   - A session without serfHealth survives the removal of an agent's node.
//   - An external service cannot have both the check IDs service:ID:NAME and NAME, or both
//     service:ID and service.
//   - If etcd is the store, flags read as 0 unless the caller may read their own prefix.
//
// # Invariants
//
//   - A request is subject to its caller's permissions. They are checked after the response's
//     snapshot is taken, so that a blocked query reveals nothing that happened after a permission
//     was revoked.
//   - A result's index is never 0 and increases with every change. It is normally the revision of
//     that change; see indexes.go, indexes_partial.go and numbering.go.
//   - If a result is unknown, the response is an error, never an empty list.
//   - A partial catalog fetches what a request needs only after the caller's permission is checked,
//     and keeps it while the request blocks (follow.go).
//   - A registration is on disk before it is acknowledged.
//   - A check whose target a remote caller chose never reaches this host's loopback (remote.go).
//   - Requests from web pages are rejected.
//
// An API is safe for concurrent use.
package consul
