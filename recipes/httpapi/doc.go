// Package httpapi, which may change in any release, serves locks, semaphores, elections, queues and
// topics over HTTP, for programs in any language. Members and agents mount it;
// docs/guides/http-recipes.md is the manual. It uses the same keys as the Go recipes, so both kinds
// of client can share a lock or a queue.
//
// # Holds
//
// A hold is an acquired lock, set of permits, leadership or queue item. Each has its own lease and
// a fencing token. Either the caller renews the lease, or the caller requests an event stream and
// the server renews the lease until the connection closes.
//
// # Invariants
//
//   - All state is in the store, so any server can renew or end a hold that another one granted.
//   - Every call to the store carries the request's context, and with it the caller's permissions.
//     Concurrent publications or puts share a call only if they have the same caller.
//   - A request that fails or is abandoned revokes its lease. When a server stops, granted holds
//     remain until their leases expire.
//   - A grant, a renewal or a holder's heartbeat is sent only if the lease outlasts the time that
//     the field safe_for promises.
//
// # Concurrency
//
// An API serves any number of requests at once. Its goroutines end with their requests.
package httpapi
