// Package authn, which may change in any release, authenticates users by password, by a token
// issued for that password, or by a client certificate's common name.
//
// # Main types
//
//   - [Users] identifies the caller of a request, for core/access.
//   - [Guard] verifies passwords, hashes new ones, and throttles failed attempts.
//   - [Tickets] lets a client that has logged in before do so again without a hash.
//   - [Basic] authenticates callers that send their password with each request.
//   - [LastKnown] authenticates callers without a quorum, for calls that change nothing.
//
// There are two kinds of token, as with etcd's --auth-token: "simple" tokens are random and known
// to the members, and "jwt" tokens are signed.
//
// # Logins
//
// After the password is verified, the user's name and the digest of a new simple token are written
// to the Raft log. Every member records them (Users.Learn), so the client may present the token to
// any member. The last part of the token is the index of that log entry, which tells a lagging
// member that it must catch up first. A signed token needs no log entry.
//
// While 4,096 logins are queued, each user may have four pending from one address. An agent's
// callers all have its address, so for each user it forwards two logins at a time with a password
// that the cluster has not yet accepted, and queues up to 4,096 more. A queued login is rejected
// just before its deadline, or after 6 s if those ahead are failing.
//
// # Tickets
//
// Tokens end often: at a member's restart, at a member where they were not used, and, if signed, at
// any change to users or roles. All clients then log in together, and a hash for each would outlast
// their leases. A client may therefore ask for a ticket, and send it with its password next time.
//
// A ticket states only that a password matches a hash, so it needs no expiry and no revocation. It
// grants nothing without the password, and proves nothing once the user has another hash. Members
// store nothing per ticket. The replicated state holds only the public keys of the signers.
//
// # Certificates
//
// The certificate of an enrolled identity authenticates only while the identity has its key. A
// member that does not know the key catches up once before it refuses the call. Any other
// certificate names an ordinary user. An agent's certificate also vouches for the calls that the
// agent marks as those of its host's local programs; see package relayed.
//
// # Invariants
//
//   - The certificate of an identity never authenticates an ordinary user, and no other certificate
//     authenticates an identity. A member's certificate authenticates nobody.
//   - Of the identities, only clients hold tokens, which become invalid with the client's key.
//   - A token that a manually issued certificate obtained becomes invalid with that certificate.
//   - Passwords and tokens are never logged, stored or included in an error. Log entries hold a
//     password's bcrypt hash and a token's SHA-256.
//   - A simple token becomes invalid when its user's password changes. A signed token becomes
//     invalid with any change to users or roles.
//   - Hashing uses a bounded share of the CPU, which users share fairly, and never runs in the
//     state machine.
//   - Neither the replicated state nor a ticket allows passwords to be tested faster than by bcrypt.
//     Both together do, so a ticket is saved only where the password is stored too.
//   - For a client without earlier failures, rejecting an unknown user takes as long as rejecting a
//     wrong password. All unknown names share one throttle, so repeated guessing can distinguish
//     them from existing users.
//   - A signed token is valid only with the configured algorithm.
//
// # Concurrency
//
// Everything is safe for concurrent use, and the package starts no goroutines.
package authn
