// Package keyring, which may change in any release, keeps a member's CA keys and its own
// certificates in a directory.
//
// # Files
//
//	keyring.json  the format version, the trust, and the private keys of the trusted CAs
//	member.key    the member's private key, which changes only if the cluster has revoked it
//	server.crt    its certificate for client connections, from the client CA
//	peer.crt      its certificate for peer connections, from the peer CA
//	ca.crt        the trusted client CAs
//	peer-ca.crt   the trusted peer CAs
//
// Only the owner can read the directory and the files.
//
// # Invariants
//
//   - keyring.json holds exactly the keys of the CAs that its trust lists, and each key matches its
//     certificate. The file is replaced atomically, so retiring a CA deletes its key.
//   - [Install] never replaces a keyring with an earlier or an unrelated one. Only [Reset] does.
//   - The last four files derive from the first two, and [Keyring.IssueMember] repairs them. Each is
//     replaced atomically and the key stays the same, so core/pki can load them at any moment.
//
// A [Keyring] is immutable. Calls that write to one directory must not run concurrently.
package keyring
