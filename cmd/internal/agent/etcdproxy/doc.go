// Package etcdproxy is the agent's etcd endpoint. It serves etcd's v3 API, as gRPC and as JSON, to
// the programs of one host.
//
// # Calls
//
//   - Most calls are forwarded to a member undecoded, with the caller's token (forward.go).
//   - Every client watch starts with its own upstream watch, called a feed, so that a member
//     authorizes it. The client watch then moves to an identical feed of the same user, once that
//     feed has reached the same revision (feed.go, watch.go).
//   - The first renewal of a keep-alive stream is sent on its own upstream stream. Later renewals
//     share one stream per user (keepalive.go).
//   - Each dispatch stream of a busy queue is relayed on its own upstream stream (queue.go). So is
//     each stream of appends (sequence.go), and each presence stream (presence.go).
//   - Serializable reads under the configured prefixes are served from a local cache (copy.go,
//     read.go), using the permissions that the cluster last confirmed (package authcache).
//   - Requests for /v1/inspect are forwarded over HTTP by package inspectproxy.
//
// # Memory
//
// Requests and replies count against the agent's memory budget (call.go). A large reply is received
// only once memory is reserved for it (replies.go). A feed that no client reads releases its stream
// and its events (feedmemory.go).
//
// # Invariants
//
//   - Every call to the cluster carries a token, so a member never falls back on the agent's client
//     certificate (caller.go).
//   - While authentication is disabled, a remote client needs a verified certificate (remote.go).
//   - On the agent's socket, a Unix user without a grant gets only its refusal (socket.go).
//   - Two callers share a stream only if they presented the same token, or logged in through this
//     proxy with the same name and password.
//   - A watcher gets each event once and in order, however often it changes feeds. A slow client
//     does not delay other clients.
//   - While the cluster is reachable, the cache never returns a value that was written after the
//     caller lost its permission.
//   - Once the agent has noticed that the cluster was restored or replaced, it serves no cached
//     key, account or watch from before that event (history.go).
//   - Passwords and tokens are never written to disk.
//
// # Concurrency
//
// A Proxy is safe for concurrent use. Each stream to the cluster has one goroutine that reads it.
// Only the budget's lock is taken while another lock is held, and no lock is held across a call to
// the cluster.
package etcdproxy
