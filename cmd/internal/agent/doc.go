// Package agent implements `muster agent`, which runs on every host. The agent registers the host's
// services, caches the registry on disk, and serves the host's programs from that cache, even while
// the cluster is unreachable.
//
// # Parts
//
// Each feature is a part (part.go) in its own file. A part declares its settings and does nothing
// unless they enable it. The agent type (agent.go) holds the shared state: the connections to the
// cluster, the catalog, the registrar, listeners and metrics.
//
// # Settings
//
// Every flag can also be set in the environment or in the configuration file. For example,
// --dns-listen corresponds to the environment variable MUSTER_DNS_LISTEN, and to the key
// dns-listen, dns_listen or dns: {listen: …} in the file. Flags override the environment, which
// overrides the file (schema.go). A reload builds and validates a complete second configuration
// before it changes anything.
//
// # Status
//
// Each part reports its problems (status.go). `muster agent status`, /readyz and the metric
// muster_agent_problems all use those reports.
//
// The host record in the cluster lists the problems that are the agent's own (host_problems.go). A
// part marks any other problem with its cause.
//
// # Identities
//
// agent.client acts as the agent's own user: it fills the cache and writes the host's services. A
// request from a program on the host goes through callers.Client, as that program's user.
// Package authcache tells who the caller is and what it may read, on all ports.
//
// An enrolled agent's own user is the identity in its data directory (identity.go). Both clients
// present that certificate, so every call for a program carries a token, if only a placeholder.
// Such an agent also has a socket on which a program acts as its Unix user (socket.go).
//
// # Restarts
//
// A stopping agent leaves its services registered under its lease, which the next process finds in
// the data directory. Under systemd the listening sockets stay open across a restart (see
// internal/process/systemd).
//
// # Other commands
//
// `muster dns`, `muster gateway`, `muster grpc-proxy` and `muster registrar` run the agent with one
// part enabled and no data directory. The subcommands of `muster agent` (subcommands.go) call the
// running agent through its control socket (control.go).
package agent
