// Package ops, which may change in any release, serves a member's operational HTTP endpoints:
// /version, /health, /livez, /readyz, /metrics and /debug/vars. Paths, responses and metric names
// match etcd's, so probes, dashboards and alerts work unchanged. Only the profiling routes, which
// [Ops.RegisterProfiles] adds, accept methods other than GET.
//
// # Main types
//
//   - [Member] is the interface that the package needs from the member.
//   - [Ops] holds the handlers; [New] takes a [Config]. [Ops.Register] mounts them on a mux.
//   - [Traces] sends spans to an OpenTelemetry collector.
//   - [Instruments] are the histograms and counters that a member updates as events happen. All
//     other values are read together at scrape time ([Stats]). A peer's round-trip time is measured
//     on the leader's heartbeats, and includes the raft loops of both members.
//
// # Concurrency
//
// Everything is safe for concurrent use. Only [Traces] starts a goroutine, which runs until Close.
//
// # Invariants
//
//   - /livez reports whether the process should be restarted, so it never fails on quorum loss.
//     /readyz and /health do fail then.
//   - Every etcd metric is present from the first scrape. Metrics without an equivalent (bbolt's
//     internals, the v2 store, the gRPC proxy) stay at zero; see placeholders.go.
package ops
