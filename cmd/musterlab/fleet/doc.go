// Package fleet measures a cluster with thousands of simulated hosts. Run it with
// `make bench-fleet`; --help lists the flags. It needs Linux, and is not part of the muster binary.
// The program is the package's test binary.
//
// # Hosts
//
// Three members and the first 30 agents are real processes. The other hosts are simulated in
// generator processes. Each has its own enrolled certificate, source address, TLS connection and
// lease, registers 17.2 instances, and uses 20 services.
//
// The next 200 hosts are light clients: the agent's own code, without listeners (see agent.Embed)
// and with its data directory in memory. A light client sends what an agent sends, but shares decoded
// instances with the other clients in its process. Figures for an agent therefore come from
// the real agents alone.
//
// All further hosts are wire hosts, which speak the protocol directly. They cost so little that one
// core can run 10,000. They imitate an agent's requests and its choice of a member, also during an
// outage, but a generator dials for one of them at a time. Study outages with light clients too.
//
// Generators run at a lower priority than the real processes, so busy members can starve them. With
// --server-cores, the servers and the hosts have separate cores instead. Use that to measure storms.
//
// # Parts
//
//   - check runs real agents and light clients against twin clusters, and compares their traffic.
//   - costs compares the members' CPU time for light clients and for wire hosts.
//   - fleet grows one fleet through the given sizes. At each, it measures changes, compares the idle
//     members with a bare TLS server, and kills the leader. Finally it freezes all members, changes a
//     role, restarts all agents and loses a fifth of the hosts. The bare server runs before each
//     growth, beside the hosts of the previous size.
//   - passwords counts the password hashes and lost leases of hosts that log in with passwords.
//   - consul runs the same workload on Consul and Muster, with real agents only.
//   - recovery limits the members' CPU time so that light clients with an agent's timers fill three
//     quarters of it, and then disturbs the members. It fails unless the fleet recovers in time.
//   - memory limits each member to --member-memory. At each size, it fills the history until
//     compaction is about to start, kills the leader and restarts it. It reports the members' peak
//     memory, and fails if the kernel kills one of them.
//
// # Measurements
//
// A change gives an instance a new port, which encodes the change's number. Its latency runs from
// the time at which it was scheduled until a follower answers with that port or a later one. Real
// agents are asked over DNS, or with blocking queries in the comparison with Consul. After the
// changes, the stored records and every host's answers are compared with the workload's own record
// of the truth, and any difference fails the phase.
//
// With --runs, the tables at the end have the medians of repeated phases on the same fleet. For a
// figure whose goal is zero, they have the worst run.
//
// A phase is disturbed if the machine was saturated, if writes began late, or if the generators
// collected garbage while latencies were measured. A disturbance makes times longer, so a missed
// goal for a time or for lost leases is then reported as inconclusive.
package fleet
