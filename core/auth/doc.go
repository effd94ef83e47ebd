// Package auth, which may change in any release, holds users, roles and the key ranges that roles
// give access to. It is part of the replicated state, and uses no clock, randomness or I/O.
// Authentication is in core/authn.
//
// # Main types
//
//   - State holds all users and roles at one revision. It is immutable: Apply returns the next
//     State. Each view (an immutable version of the store) includes its own State, so a read
//     takes its permissions and its data from the same version.
//   - Access holds one user's permissions in one State. core/machine uses it to check every range
//     that a request accesses.
//
// # Enrollment
//
// A State also holds the enrolled identities, their tokens and the CAs (see internal/identity/enroll), which
// ApplyChange changes. An identity counts as a user whose name is KIND:NAME. A revoked identity keeps
// its record for some time, and for as long as an older token could otherwise enroll its name again.
// The same tables list the public keys with which members sign login tickets ([LoginKey]).
//
// An agent in a host group has the group's rights. If those include local roles, the user
// local:NODE has them, within the host's confinement. An ephemeral host's name is free while the
// host holds no lease; see enrollment_ephemeral.go.
//
// # Formats
//
// Requests, records and error texts match etcd's (etcdserverpb, authpb), so snapshots carry users
// and roles to and from etcd. The enrollment tables have their own versioned formats.
//
// # Concurrency
//
// Any number of goroutines may read a State. Callers must not modify the values that it returns.
//
// # Invariants
//
//   - Access is denied unless it was granted. While authentication is disabled, everything is
//     allowed.
//   - Each change of users or roles raises Revision. A caller authenticated at an earlier revision
//     gets ErrOldRevision, so no permission outlives its revocation. State.AdvanceFor tells a member
//     when it may judge the same request again under the new rights.
//   - Enrollment raises Revision only when a client loses its key, or when a role, a host group or a
//     host's place in one changes. To detect other changes, compare the pointers to two states.
//   - A user and an identity never have the same name.
//   - While authentication is enabled, the user root exists and has the role root, so the cluster
//     always has an administrator.
//   - The package handles password hashes, never passwords.
//
// # Errors
//
// Apply returns ErrMalformed for a plaintext password and for a request that is not an auth change.
// ApplyChange returns an *enroll.Refusal, whose text is meant for the person who enrolls.
package auth
