// Command musterlab produces the figures in docs/design/measurements.md. It is not shipped. Its
// commands start their own servers from the binary that --muster names, and compare Muster with
// etcd, Consul and CoreDNS. The bench targets of the Makefile build and run it.
//
// `musterlab compare` starts each server in a new directory on one core, and runs the loads of
// `muster bench` on another core, so each load can be repeated by hand. `musterlab soak-memory`
// checks a server's memory use and log sync latency against their limits.
// `musterlab compare-failover` fails the leader of a cluster, and measures what its clients lose.
//
// The main types are serverProcess (a server under test), comparison (the rounds) and measurements
// (their medians). Every command cleans up its goroutines, processes and directories, even when it
// is interrupted.
//
// The directories below hold the laboratory's other programs:
//
//   - etcdserver and corednsserver build etcd and CoreDNS, each in its own module.
//   - etcdrecipes runs etcd's queue and lock recipes, and the other loads with etcd's client.
//   - jetstream and brokerload compare topics and queues with NATS JetStream.
//   - fleet simulates thousands of hosts.
package main
