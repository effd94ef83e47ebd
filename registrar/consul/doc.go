// Package consul serves the part of Consul's HTTP API that service discovery and configuration use, so that Consul's clients work unchanged.
//
//   - /v1/health and /v1/catalog are answered from the catalog in memory (reads.go), with blocking queries (blocking.go).
//   - /v1/agent registers services with this host's registrar and keeps the registrations on disk (agent.go, registrations.go).
//   - /v1/kv reads and writes the store's keys that do not begin with a slash (kv.go).
//
// Sessions, transactions, the service mesh and the other routes are refused by name. routes.go has the table.
//
// # Invariants
//
//   - A request needs its caller's permissions. They are checked after the answer's state was taken, so that a blocked query tells nothing
//     that happened after a permission was revoked.
//   - A result's index is never 0 and rises with every change. It is normally the revision of that
//     change: see indexes and numbering.
//   - An answer that is not known is an error, never an empty list.
//   - A registration is on disk before it is acknowledged.
//   - Requests from web pages are refused.
//
// An API may be used from any goroutine.
package consul
