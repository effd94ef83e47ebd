// Package authcache tells who is calling the agent and what they may do, on all of its ports. It
// caches the cluster's decisions, so that the agent can answer from its own copies without showing
// a caller more than a member would.
//
// [Callers] is the entry point:
//
//   - callers.go identifies the caller of an HTTP request, and session.go logs that caller in.
//     login.go handles the logins at the etcd endpoint.
//   - local.go decides which callers get the host's local roles.
//   - permissions.go answers whether a caller may read or write.
//   - guesslimit.go and guessdebt.go limit wrong passwords.
//   - tracker.go follows the [Epoch] and the cluster's reachability for all ports.
//
// # Rules
//
// Only the cluster makes decisions, and they are stored under the current Epoch. A new epoch
// invalidates all of them, whichever port noticed it. The epoch includes the cluster's history ID,
// so decisions from before a restore do not apply after it, even while the cluster is unreachable.
// Nothing is allowed by default: even the fact that authentication is disabled must have been
// confirmed.
//
// A check first confirms the epoch, if the cached data has changed since the last confirmation or
// if that confirmation is a second old. A caller that has lost a permission therefore sees nothing
// that was written afterwards.
//
// # Stores
//
// [Cache] serves the HTTP APIs. It asks the cluster one question at a time with the caller's
// credentials and stores the result, a verdict. Concurrent checks share one confirmation, and none
// is needed while a member pushes the same epoch ahead of the registry's changes (see package
// pulse). A new epoch is always read from the cluster, and the verdicts are then fetched again at
// once. If the cluster does not respond within a second, the stored verdicts apply, and a check
// that has none fails with [ErrUnknown].
//
// [Accounts] serves the etcd endpoint, whose clients read arbitrary ranges and log in before they
// ask anything. It stores each user's readable ranges. Neither store can replace the other: ranges
// do not cover writes or tokens that were issued elsewhere, and verdicts do not cover a range that
// nobody has asked about.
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
// Each store saves its contents and their epoch in a checksummed file. Until the cluster answers, a
// store uses the epoch from its own file, because the two files may differ after a crash. Tokens
// are saved as SHA-256 hashes, and passwords as salted PBKDF2 or bcrypt hashes.
package authcache
