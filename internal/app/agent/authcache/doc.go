// Package authcache caches the cluster's authorization decisions, so that the agent can answer from
// its local cache without showing a caller more than a member would.
//
// [Cache] serves the HTTP APIs. The etcd endpoint caches each user's key ranges instead of single
// decisions. Both are built on [Epoch] for invalidation, [Hasher] for passwords and [File] for
// persistence.
//
// # Rules
//
// Only the cluster makes decisions. [Cache.Check] queries it with the caller's credentials and
// stores the result, a verdict, under the current [Epoch]. A new epoch invalidates all verdicts.
// The epoch includes the cluster's history ID, so verdicts from before a restore do not apply after
// it, even while the cluster is unreachable.
//
// Check first confirms the epoch by reading it from the cluster, if the cached registry has changed
// since the last confirmation or if that confirmation is a second old. A caller that has lost a
// permission therefore sees nothing that was written afterwards. Concurrent checks share one
// confirmation. No request is needed while a member pushes the same epoch ahead of the registry's
// changes (see package pulse). A new epoch is always read from the cluster, and the verdicts are
// then fetched again at once.
//
// If the cluster does not respond within a second, the stored verdicts apply, and a check that has
// no stored verdict fails with [ErrUnknown]. Nothing is allowed by default: even the fact that
// authentication is disabled must have been confirmed.
//
// # Users
//
// The number of cached callers is bounded. Entries are evicted from the user that has the most, so
// a user's new tokens displace only that user's old ones. Tokens whose user is unknown count as one
// user. Rejected credentials are neither stored nor hashed, and password hashing is scheduled
// fairly among users.
//
// # Persistence
//
// The epoch and the verdicts are saved in a checksummed file, which identifies a token by its
// SHA-256 and a password by a salted PBKDF2 hash.
//
// # Concurrency
//
// A Cache is safe for concurrent use. [Cache.Run] must be running.
package authcache
