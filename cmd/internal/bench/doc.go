// Package bench implements `muster bench`, which generates load and measures its cost to a server.
//
// Each load prints throughput, latencies and errors. If the server runs on this machine, it also
// prints the CPU time per operation of the server and of the load generator. The report warns if
// the generator is not clearly cheaper than the server, because the generator may then be the
// bottleneck. gRPC loads use h2load or grpcload, and DNS loads use dnsload.
//
// `bench queue` and `bench topic` use the SDK's recipes. They are compared with etcd's queue
// recipe, which runs in a separate program, and with plain watches.
//
// The main types are options (shared flags), Meter (cost measurement) and Result (the report).
// Every command cleans up its goroutines, even when it is interrupted.
//
// The loads start no server. The commands that do are in cmd/musterlab, which is not shipped. The
// names that are exported beside [Command] are those that it shares with the loads.
package bench
