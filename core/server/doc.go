// Package server, which may change in any release, assembles a member: the one [Config], the
// listeners, the node, the services on the client port, and the components mounted beside them.
//
// # Main types
//
//   - [Config] is filled from flags, environment and file ([Config.AddFlags], [Flags.Resolve]), or
//     in code from [Default]. Precedence: flag, then MUSTER_*, then ETCD_*, then the file. Errors
//     from Validate name the flag and the remedy.
//   - [Server] is the running member. [Open] starts its components in order, and Close stops them
//     in reverse.
//   - portMux shares the client port between gRPC and HTTP/1, with and without TLS. It tells them
//     apart by the first bytes of each connection.
//     A client that asks for enrollment during the TLS handshake reaches only core/issuer.
//     On a busy member, it makes input and handshakes wait, and reports when clients wait too long.
//   - [InProcess] lets components mounted by Config.Background call the services without a network.
//     A call carries the identity of the component, or of the client that the component is serving.
//
// # Many new connections
//
// Connected clients are served first, in turns by address, certificate and user. A member answers
// one TLS handshake at a time for every two cores, and at least two. Addresses take turns, and one
// with less than its share need not wait. If 64 or more addresses wait for a member that has just
// read its data, it answers no handshake until it is ready, for at most 10 s. At most 20 rejected
// connections a second are logged as warnings.
//
// Package overload decides when waiting clients excuse silence. A member regains the whole
// allowance for that in ten minutes without overload.
//
// # Managed members
//
// A member with a keyring in its data directory issues its own certificates. [Config.Prepare]
// derives its settings from --init, a token, or the settings saved at its last start (managed.go).
// After binding its ports, the member creates or obtains the keyring (managed_keyring.go). With
// --init, it then sets up the cluster before it serves a client (founding.go). tlsClients and
// tlsPeers close the connections that a revocation or a CA rotation has made unacceptable.
//
// # Automatic compaction
//
// With the retention "auto", the leader passes the store's usage and the members' capacities to
// decideCompaction, a pure function (compactor_decision.go). A capacity is the largest store that
// fits in a member's memory and on its volume (compactor_capacity.go). The rules are:
//
//   - The older half of the history goes at three quarters of the quota, or earlier if the largest
//     request would not fit. History may always take half of the space that live data leaves.
//   - History may take what live data leaves of the smallest capacity, and always an eighth of that
//     capacity. It is then cut to half of this allowance.
//   - Under a NOSPACE alarm, enough goes to clear the alarm, or else to free the reserve.
//   - A recent deletion goes only after all older history, and only when its space is needed
//     (compactor_deletion.go).
//
// Deleted keys stay until the members restart, or the store grows by up to a sixteenth of its limit
// or nears seven eighths of the quota. Keys that are written back do not count as growth, up to the
// size of the deletion, while the store stays within fifteen sixteenths of the quota and one and a
// half times the smallest capacity.
//
// Compaction takes a moment, so concurrent writes that together exceed the free part of the quota
// can be refused.
//
// A volume's capacity depends on its size, so other programs' files can fill it, but cannot erase
// history. ZFS sets no limit, because its size varies. A member with less than 2 GiB of memory
// keeps a shorter log, which leaves more for the store: 96 MiB on a volume of 1 GiB if it has 512
// MiB.
//
// A new cluster stores its initial retention when it first reaches a quorum. An existing, recovered
// or restored cluster ignores that setting.
//
// # Adding a setting
//
//  1. Add a field to [Config], with its default in [Default] (config.go).
//  2. Add a line to [Config.AddFlags] (flags.go). The environment variable and the file's field are
//     derived from it.
//  3. Reject invalid values in Config.Validate (validate.go).
//  4. Pass it to the member in nodeConfig (node.go), or to the services in Server.rpcConfig
//     (services.go).
//
// An etcd flag that has no effect in Muster belongs in ignoredFlags (flags_ignored.go).
//
// # Concurrency
//
// Open starts all goroutines: an accept loop per listener, a short-lived one per new connection,
// one per server, one per background task, one for automatic compaction if it is configured, and
// a few that watch the member and its certificates. Close waits for them, and may be called
// repeatedly from any goroutine. No lock is held across I/O.
//
// # Invariants
//
//   - Listeners are bound before the data directory is touched, so a port in use causes one clear
//     error and no side effect.
//   - While authentication is disabled, a port that asks for certificates serves no client without
//     one, even with --client-cert-optional. Any other port then serves only local clients, unless
//     Config.AllowInsecure is set.
//   - A connection counts against the connection limit from accept to close. One that sends
//     nothing, or sends garbage, holds no other resource.
//
// # Rejected configurations
//
//   - At every start: a client or peer listener on a network address without TLS, or a peer listener
//     there that authenticates nobody, unless Config.AllowInsecure is set (exposure.go).
//   - A new cluster that would refuse all of its network clients.
//   - Unknown fields in the configuration file. Unknown ETCD_* and MUSTER_* variables only cause a
//     warning.
package server
