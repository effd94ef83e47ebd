// Package ops serves a member's operational HTTP endpoints: /version, /health, /livez, /readyz, /metrics and
// /debug/vars. Paths, responses and metric names are etcd's, so probes, dashboards and alerts work unchanged.
//
// # Main types
//
//   - [Member] is the interface that the package needs from the member.
//   - [Ops] holds the handlers; [New] takes a [Config]. [Ops.Register] puts them on a mux.
//   - [Traces] sends spans to an OpenTelemetry collector. It has a goroutine until Close.
//   - [Instruments] are the histograms and counters that a member updates as events happen. All other values are read
//     together at scrape time ([Stats]). A peer's round-trip time is measured on the leader's heartbeats, and includes
//     the raft loops of both members.
//
// # Concurrency
//
// Everything may be called from any goroutine. Only [Traces] starts one.
//
// # Invariants
//
//   - /livez tells whether the process should be restarted, so it never fails on quorum loss; /readyz and /health do.
//   - Every etcd metric is present from the first scrape. Metrics without an equivalent here (bbolt's internals, the v2
//     store, the gRPC proxy) stay at zero: see inert.go.
//
// # Refused
//
// Methods other than GET, except on the profiling routes. Those exist only after [Ops.RegisterProfiles].
package ops
