// Package v2http, which may change in any release, serves etcd's v2 HTTP API on the v3 keyspace.
// Clients of either version can read and watch keys written through the other, and see them expire.
// The path /a/b is the v3 key "/a/b". A node's indices are the key's revisions, and the index of a
// response is the store's revision.
//
// # How it works
//
// A [Handler] calls the member's v3 services with its caller's identity, so those services enforce
// permissions, quotas and leadership. It has no state and no goroutine.
//
//   - A read is one transaction (read.go) and a pure function that builds a tree from the keys
//     (node.go). A listing that is not recursive skips large subdirectories (level.go).
//   - A write reads the path and its ancestors (pathstate.go). A pure function plans the write
//     (plan.go), and one transaction executes the plan if its preconditions still hold. Otherwise
//     the transaction returns the new state, and the write is planned again (write.go).
//   - A watch is a v3 watch (watch.go), translated to v2 events (event.go). v3 does not distinguish
//     a set from an update, or an expiry from a delete, so the kind of change is stored too; see
//     machine.Origin.
//   - A node with a TTL has its own lease, whose ID encodes the expiration time; see machine.V2Lease.
//
// # Users
//
// A user who may read and write a key may do so through v2, with a password in each request, a
// token or a certificate. The handler uses its own identity to determine whether a path is a
// directory, so the caller needs no permission on the path's ancestors. Error responses reveal
// which ancestors are directories to any user who may read the path itself. Reading a directory
// requires permission to read all of its contents.
//
// # Directories
//
// A directory exists wherever there is a key below a path. An explicit directory, which may be
// empty or have a TTL, is stored as a marker key: the v3 key "/a/" for the directory /a. When the
// marker's lease ends, the contents are deleted in the same revision, including v3 keys.
//
// v3 allows a path to be both a value and a directory. v2 then sees the directory. The value is
// unaffected and becomes visible when the directory is deleted.
//
// v2 cannot see v3 keys that are not valid paths: keys that do not begin with a slash, have empty
// or dot segments, have more than 128 segments, or are not UTF-8. Such keys still make a directory
// exist, and are deleted with it.
//
// # Differences from etcd
//
//   - A directory without a marker key has the created index of its oldest key. When a v2 request
//     deletes its last key, the directory stays and gets a marker key, which v3 clients see. When
//     the last key expires, or a v3 client deletes it, the directory disappears.
//   - A path has at most 128 segments, and is writable if it has at most 62, because each segment
//     takes two operations of a transaction (--max-txn-ops).
//   - History reaches back to the last compaction instead of a thousand events.
//   - A stream reports a deleted directory once, not twice.
//   - Several keys may change in one revision, through a v3 transaction or leases that end
//     together. A stream reports all of them. A client that polls with the next waitIndex after
//     each event gets only the first.
//   - An in-order key (created with POST) is named after the index that its write was expected to
//     have. Names always increase, but differ from the key's index if other writes came first.
//   - A short TTL is raised to the minimum lease TTL, which is one and a half election timeouts.
//   - A node shows the expiration computed when its TTL was set, even if a v3 client renews the
//     lease. Keys attached to leases granted through v3 show no expiration.
//   - /v2/stats/self has no append counts and no leader start time. /v2/stats/store counts the
//     requests to this member, and counts ended leases as expirations.
//   - A write that waits in vain for a leader fails with "no leader" instead of "request timed out".
//   - There is no guest access: with authentication enabled, anonymous requests are rejected.
//   - The client port's cross-origin rules apply: only --cors admits other sites.
//   - Users and roles are shared with v3 (auth.go). A role must exist before it is granted, and the
//     role guest gives no access. A range that only v3 can express is shown as [from,to). A request
//     with several changes is not applied atomically.
package v2http
