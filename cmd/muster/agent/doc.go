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
package agent
