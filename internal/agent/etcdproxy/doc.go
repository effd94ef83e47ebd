// Package etcdproxy is the agent's etcd endpoint. It serves etcd's v3 API, as gRPC and as JSON, to the programs of one host.
//
// # What happens to a call
//
//   - Most calls go to a member as undecoded bytes, with the caller's token (forward.go).
//   - Every watch starts as a watch of its own at a member, which checks it. It then moves to an equal watch of the same user, once that
//     one has reached the same revision (feed.go, watch.go).
//   - The first renewal of a keep-alive stream goes to a member alone. Later ones share one stream for each user (keepalive.go).
//   - Serializable reads below the configured prefixes come from a copy (copy.go, read.go), under the permissions that the cluster last
//     confirmed (access.go, accounts.go).
//
// # Memory
//
// Requests and replies count against the agent's budget (call.go). A large reply is received only once there is room for it
// (replies.go). A feed that nobody reads gives up its stream and its events (feedmemory.go).
//
// # Invariants
//
//   - Every call to the cluster carries a token, so a member never falls back on the agent's client certificate (caller.go).
//   - Two callers share a stream only if they showed the same token, or logged in here with the same name and password.
//   - A watcher gets each event once and in order, however often it changes feeds. A slow client delays no other client.
//   - While the cluster is reachable, the copy gives no caller a value that was written after the caller lost its permission.
//   - Nothing of a lost history is served once the agent has adopted a new one: no copy, no account and no watch (history.go).
//   - No password and no token is written to disk.
//
// # Concurrency
//
// A Proxy may be used by any number of goroutines. Each stream to the cluster has one goroutine that reads it. Only the budget's lock
// is taken while another is held, and none is held across a call to the cluster.
package etcdproxy
