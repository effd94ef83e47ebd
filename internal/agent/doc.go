// Package agent is `muster agent`, the program that runs on every host. It registers the host's services, keeps a copy of the registry
// on disk, and serves the host's programs from that copy, also while the cluster is unreachable.
//
// # Parts
//
// Each feature is a part (part.go) in a file of its own. A part declares its settings, and does nothing unless they turn it on. The
// agent (agent.go) holds what parts share: the connections to the cluster, the catalog, the registrar, listeners and metrics.
//
// # Settings
//
// The flag --dns-listen is also the variable MUSTER_DNS_LISTEN, and in the file dns-listen, dns_listen or dns: {listen: …}. A flag
// overrides a variable, and a variable the file (schema.go). A reload builds and validates a complete second configuration first.
//
// # Status
//
// Each part reports its problems (status.go). `muster agent status`, /readyz and the metric muster_agent_problems all use those reports.
//
// # Identities
//
// agent.client acts as the agent's own user: it reads the copy and writes the host's services. A request from a program on the host goes
// through callers.client, as that program's user (callers.go). Package permits decides what a caller may see of the copy.
//
// # Restarts
//
// A stopping agent leaves its services under the lease, which the next process finds in the data directory. Under systemd the listening
// sockets stay open in between (package sockets).
//
// # Other commands
//
// `muster dns`, `muster gateway` and `muster registrar` are this program with one part on and no data directory. The subcommands of
// `muster agent` (subcommands.go) call the running agent through its control socket (control.go).
package agent
