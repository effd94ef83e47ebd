// Package bench implements `muster bench`, which generates load, measures its cost to a server, and
// compares Muster with etcd, Consul and CoreDNS.
//
// Each load prints throughput, latencies and errors. If the server runs on this machine, it also
// prints the CPU time per operation of the server and of the load generator. The report warns if
// the generator is not clearly cheaper than the server, because the generator may then be the
// bottleneck. gRPC loads use h2load or grpcload, and DNS loads use dnsload.
//
// `bench compare` starts each server in a new directory on one core, and runs this program's
// subcommands on another core, so each load can be repeated by hand. `bench soak-memory` checks a
// server's memory use and log sync latency against their limits.
//
// `bench queue` and `bench topic` use the SDK's recipes. They are compared with etcd's queue
// recipe, which runs in a separate program, and with plain watches.
//
// The main types are options (shared flags), meter (cost measurement), result (the report) and
// serverProcess (a server under test). Every command cleans up its goroutines, processes and
// directories, even when it is interrupted.
package bench
