// Package connect is how a command of muster's reaches a cluster: the flags, environment variables and password files that say where
// its members are and who asks, made into the SDK's configuration.
//
// # Main types
//
// An Access holds what was said, and Access.Config checks it and makes a sdk.Config of it. SetFlags gives `muster ctl` the values of
// its variables, Endpoints the registrar its list of members, and Discover finds members by a domain's SRV records.
//
// # Variables
//
// MUSTERCTL_NAME goes before ETCDCTL_NAME, and a flag before both. For the members there is MUSTER_ENDPOINTS between the two, which
// the registrar and `muster ctl` share. Where it and ETCDCTL_ENDPOINTS name different members, `muster ctl` refuses to choose: a
// write to the wrong cluster is worse than none.
//
// # Concurrency
//
// Nothing here is global or runs on.
package connect
