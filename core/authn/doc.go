// Package authn authenticates users: by a password, by a token issued for that password, or by a client certificate's
// common name.
//
// # Main types
//
//   - Users identifies the caller of a request, for core/access.
//   - Guard verifies passwords, hashes new ones, and throttles failed attempts.
//   - Basic authenticates callers that send their password with each request.
//
// There are two kinds of token, as with etcd's --auth-token: "simple" tokens are random and known to the members, "jwt"
// tokens are signed.
//
// # A login
//
// After the password is verified, the digest of a new simple token goes through the log under the user's name. Every
// member learns it (Users.Learn), so the client may present the token to any of them. The token ends with the entry's
// index, which tells a lagging member to catch up first. A signed token needs no log entry.
//
// # Invariants
//
//   - Passwords and tokens are never logged, stored or put into an error. Entries hold a password's bcrypt hash and a
//     token's SHA-256.
//   - A simple token becomes invalid when its user's password changes, a signed token with the next change of users or
//     roles.
//   - Hashing uses a bounded share of the processor and never runs in the state machine. Users take turns at it.
//   - For a client without earlier failures, refusing an unknown user takes as long as refusing a wrong password. All
//     unknown names share one throttle, so repeated guessing can tell them from existing users.
//   - A signed token is valid only with the one configured algorithm.
//
// # Concurrency
//
// Everything may be called from any goroutine; the package starts none.
package authn
