// Package pki builds a member's TLS configurations for clients, peers and metrics, and reloads them when a file
// changes.
//
// # Main types
//
//   - [Config] names the files, and what the other side must present.
//   - [Identity] is the TLS material of one listener or kind of listener: [Open] reads the files, [Identity.Server] and
//     [Identity.Client] return configurations.
//   - [Authority] is a certificate authority: [NewAuthority], [LoadAuthority], [Authority.Issue].
//
// # Reloading
//
// Each handshake checks the files (four calls of stat) and loads changes. If a file is half written, or a key doesn't
// match its certificate yet, the last good configuration stays in use and the log says why. Certificates, CAs and
// revocation lists can therefore be rotated without a restart or a refused connection. To rotate a CA, add the new one
// to the CA file, replace the certificates, then remove the old CA.
//
// # Refused
//
// Certificates that are expired, not yet valid, revoked, signed by an unknown CA or issued for another name. [Why]
// explains the failure for both sides. Sessions are never resumed, because resumption would skip the revocation check.
//
// # Contract
//
// Everything may be called from any goroutine; the package starts none.
package pki
