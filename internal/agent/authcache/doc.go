// Package authcache remembers what the cluster has allowed each caller, so that the agent can answer from its copy without showing a
// caller more than the caller could read from a member.
//
// # Rules
//
// The cluster alone decides. [Cache.Check] asks it in the caller's name and stores the verdict under the current [Epoch], the version of
// users and roles. A new epoch voids all verdicts. The epoch includes the cluster's history, so the
// verdicts of a lost history do not apply after a restore, even while the cluster is unreachable.
//
// Check confirms the epoch first if the copy has changed since the last confirmation, or if that is a second old. A caller who lost a
// permission therefore sees nothing that was written afterwards. Concurrent checks share one confirmation.
//
// If the cluster doesn't answer within a second, the stored verdicts apply. A question without a verdict fails with [ErrUnknown]. Nothing
// is allowed by default: that users are off must also have been confirmed.
//
// # Users
//
// The number of callers is bounded. The user with the most of them loses one first, so fresh tokens
// displace only their own user's. Tokens whose user the cluster does not name count as one user.
// Refused credentials are neither stored nor hashed, and users take turns at hashing.
//
// # The file
//
// The epoch and the verdicts are kept in a checksummed file. It names a token by its SHA-256 and a password by a salted PBKDF2 hash.
//
// # Concurrency
//
// Any goroutine may use a Cache. [Cache.Run] must be running.
package authcache
