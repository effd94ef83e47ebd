// Package issuer, which may change in any release, is a member's certificate authority. It enrolls
// machines, renews their certificates and its member's own, and rotates the CAs.
//
// The replicated state holds the public part: the trust, the tokens and the identities (see
// internal/identity/enroll). The private keys are files, which package keyring maintains.
//
// # Files
//
//	exchange.go     the TLS path on which machines enroll and renew
//	requests.go     the decisions about their requests
//	throttle.go     limits for failed requests and for reports
//	admin.go        the gRPC service; tokens.go, identities.go and groups.go have its methods
//	orphans.go      revoking the tokens that end with their creator
//	addresses.go    the cluster's stable addresses, and tokens that reach no member
//	trust.go        adopting and exporting CAs, and the lifetime of certificates
//	rotation.go     the phases of a rotation
//	status.go       who lags, and which removed members are exposed
//	follow.go       keeping the keyring in step with the replicated trust
//	members.go      the members' own identities and certificates
//	peers.go        the questions that members ask each other
//
// # Invariants
//
//   - A private key never enters a command, and therefore no log or snapshot. It leaves a member
//     only over TLS: to an authenticated peer, to a machine with a member token, or to a root user.
//   - The keyring changes only to a trust that was read after a read barrier, and that is not
//     earlier than the keyring's. Replaying the log or restoring a snapshot deletes no key.
//   - A member reports a generation only after its keys and certificates are durable. A phase
//     advances only when every member has reported, so no single member holds a key that is in use.
//   - Every change of the trust is conditional on its generation, and all but an export raise it.
//     Operators and members may therefore act concurrently, and stop at any step.
//   - A refusal that depends on the state is final only if it follows a read barrier.
//   - A request that would be refused or would change nothing is not proposed.
//   - Renewing needs no quorum, because a certificate grants nothing: members look up its key on
//     every call.
//
// # Rotation
//
// The member that starts a rotation holds the new keys in memory until the trust lists them. It
// then stores them, and the other members fetch them. Nothing has been issued from them yet, so if
// no member turns out to have them, the leader generates new ones.
//
// The old keys remain valid until the rotation is complete. Until then, anyone who has them can
// impersonate a member or root, and can thereby obtain the new keys.
//
// # Reset
//
// "muster pki reset" writes a keyring whose trust lists the old CAs as replaced, which makes it the
// later one. The command that replicates it also revokes all identities and drops all tokens. The
// members then list themselves with new keys.
package issuer
