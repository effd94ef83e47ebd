// Package auth holds users, roles and the key ranges that roles give access to. It is part of the replicated state, and
// pure: no clock, no randomness, no I/O. Authentication is in core/authn.
//
// # Main types
//
//   - State is all users and roles at one moment. It is immutable: Apply returns the next one. Every view of the
//     machine keeps the State it was published with, so a read is authorized by the state that answers it.
//   - Access is one user's permissions in one State. core/machine walks a request and asks Access about every range
//     that the request touches.
//
// Requests, records and error texts are etcd's (etcdserverpb, authpb), so snapshots carry users and roles to and from
// etcd.
//
// # Concurrency
//
// Any number of goroutines may read a State. Callers must not modify what it returns.
//
// # Invariants
//
//   - Access is denied unless it was granted. While authentication is disabled, everything is allowed.
//   - Each change raises Revision. A caller authenticated at an earlier revision is refused (ErrOldRevision), so no
//     permission outlives its revocation.
//   - While authentication is enabled, the user root exists and has the role root, so the cluster always has an
//     administrator.
//   - The package sees password hashes, never passwords.
//
// # Refused
//
// Requests that carry a plaintext password, and requests that are not among etcd's auth requests.
package auth
