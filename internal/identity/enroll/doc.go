// Package enroll defines the tokens, records and messages of enrollment, by which a machine trades
// a token for a certificate. It performs no I/O.
//
// # Identities
//
// An enrolled member, agent, link or client is an [Identity]: a name and the hash of a public key.
// The key is the identity, and never changes. A certificate only carries the key through a TLS
// handshake. An expired certificate can therefore be renewed, and revoking an identity needs no
// revocation list. Members look up the key on every call.
//
// # The exchange
//
// A machine connects to a member's client port and offers only the ALPN protocol [Protocol]. It
// presents a self-signed certificate, which proves that it holds its key. It verifies the member
// against the pin in its [Token], or against a CA that it already trusts. It then sends one
// [Request] and reads one [Response], each a line of JSON.
//
// # Formats
//
// [Identity], [Grant] and [Trust] are part of the replicated state, where they are stored as JSON.
// A new field needs a new feature level, and must be omitted when it is zero. Their times are Unix
// nanoseconds.
package enroll
