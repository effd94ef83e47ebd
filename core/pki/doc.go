// Package pki, which may change in any release, builds a member's TLS configurations for clients,
// peers and metrics, and reloads them when a file changes.
//
// # Main types
//
//   - [Config] names the files and sets the requirements for the remote side.
//   - [Identity] is the TLS material of one kind of listener. [Open] reads the files, and
//     [Identity.Server] and [Identity.Client] return configurations.
//   - [Authority] is a certificate authority; see [NewAuthority], [LoadAuthority] and
//     [Authority.Issue].
//
// # Reloading
//
// Each handshake stats the files and loads any changes. If a file is half written, or a key does
// not match its certificate yet, the last good configuration stays in use and the error is logged.
// Certificates, CAs and revocation lists can therefore be rotated without a restart or a refused
// connection. To rotate a CA, add the new one to the CA file, replace the certificates, then remove
// the old CA.
//
// # Verification
//
// A certificate is rejected if it is expired, not yet valid, revoked, signed by an unknown CA or
// issued for another name. [Explain] adds a remedy to the error on either side. Sessions are never
// resumed, because resumption would skip the revocation check. The owner of an Identity runs
// [Identity.CloseRevoked], which applies a changed list to the connections that are already open.
//
// # Concurrency
//
// Everything is safe for concurrent use, and the package starts no goroutines.
package pki
