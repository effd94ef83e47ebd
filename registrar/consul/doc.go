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
