// Command fleet measures a cluster with thousands of simulated hosts. Run it with
// `make bench-fleet`; --help lists the flags. It needs Linux, and is not part of the muster binary.
//
// # Hosts
//
// Three members and the first 30 agents are real processes. Every other host is a light client: the
// agent's own code, embedded in a generator process without listeners (see agent.Embed). A light
// client has its own enrolled certificate, source address, TLS connections, lease and data
// directory, which is in memory. Each host registers 17.2 instances and uses 20 services.
//
// A light client sends what an agent sends, but costs less CPU time and memory: it runs its local
// checks only once a minute (see package housekeeping), and shares decoded instances with the other
// clients in its process. Figures for an agent therefore come from the real agents alone.
//
// Generators run at a lower priority than the real processes, so busy members can starve them. With
// --server-cores, the servers and the hosts have separate cores instead. Use that to measure storms.
//
// # Parts
//
//   - check runs real agents and light clients against twin clusters, and compares their traffic.
//   - fleet grows one fleet through the given sizes, and measures it at each. With --fill, it then
//     adds the instances of hosts that the machine cannot run, and measures again. Finally it kills
//     the leader, freezes all members, changes a role, restarts all agents and loses a fifth of the
//     hosts.
//   - passwords counts the password hashes and lost leases of hosts that log in with passwords.
//   - consul runs the same workload on Consul and Muster, with real agents only.
//
// # Measurements
//
// A change gives an instance a new port, which encodes the change's number. Its latency runs from
// the time at which it was scheduled until a follower answers with that port or a later one. Real
// agents are asked over DNS, or with blocking queries in the comparison with Consul. After the
// changes, every host's answers are compared with the workload's own record of the truth.
//
// A phase is disturbed if the machine was saturated, if writes began late, or if the generators
// collected garbage while latencies were measured. A disturbance makes times longer, so a missed
// goal for a time or for lost leases is then reported as inconclusive.
package main
