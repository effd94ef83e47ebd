// Package platform tests that lookups stay correct through everyday operations. It contains only
// tests, and they run on Linux.
//
// A scenario starts the real binary as a cluster of three members, a remote cluster, a link that
// replicates from the remote cluster, and three agents. They use TLS and minimal roles, on loopback
// addresses reserved for the scenario. The scenario then applies a sequence of events, interleaved
// with health changes, drains and writes. The test serves the instances' health checks, so it knows
// the correct answer to every query.
//
// # What is checked
//
// A reader is any API that answers lookups: DNS, HTTP and streams on members and agents; Consul's
// API, templates and the etcd endpoint on agents; the Go balancer and balance.Lookup; and the
// link's replica of a key. The test queries a local service, a service that fails over, a remote
// service, a key, and a service that never changes, called the anchor.
//
//   - Within 45 s of an event, every reader returns the correct answer. Only a reader that the
//     fault cuts off may instead return an error or a result marked stale. If the link is
//     disconnected, readers have another 45 s to mark answers from its replica as stale.
//   - Within 45 s of a fault's end, every reader returns the correct answer without marking it
//     stale, and neither an agent's status nor the list of links shows a problem.
//   - While an agent or the link is stuck, its status reports the problem.
//   - Whenever the readers are checked, during a fault or after it, every running member lists
//     exactly the expected problems and hosts, and muster_problems counts those problems.
//   - No reader ever reports the anchor as absent, not even while the reader starts.
//   - Fencing tokens grow across restores, and a lock that is held is not granted again.
//   - No process prints a stack trace, or exits unless the test stops it.
//
// The test treats a rendered template as stale unless the agent's status reports it as current. The
// etcd endpoint and balance.Lookup cannot mark a result as stale. During a fault, they must return
// an answer that was correct at some time since the fault began.
//
// The expected problems follow from the test's own state (problems_truth_test.go). The test
// compares their kinds, severities and subjects, and the hosts' states and addresses. A problem is
// optional only where it depends on timing, such as that of a link that was just cut or of an
// instance that has never passed its check. A member without a quorum may list the problems from
// before the outage. Problems of the machine's disk and clock are ignored.
//
// A check returns as soon as all readers are correct, so a slow machine only lengthens the test.
//
// # Enrolled scenarios
//
// If the first event is enroll or enroll-short, the clusters are created with --init, and the other
// members, the agents, the link and the readers enroll with tokens. With enroll-short, certificates
// last 10 s, so that they expire during most faults. All events run in such a scenario, except
// those about passwords and manual certificates, and those that replace a cluster and its CAs.
//
// Renewal and CA rotation are not faults, so they get no time to settle:
//
//   - While they run, the test keeps querying all readers and the members' problems. One error, or
//     one stale or wrong answer, fails the scenario. Only a query that times out is repeated.
//   - Afterwards, the members restart and the link reconnects, so that all connections use the new
//     certificates. Every instance and the link must still have the same lease.
//
// # Running it
//
//	make test ALL=1                            each short event once, with fixed seeds
//	make platform TIME=20m [SEED=n]            fresh seeds with all events
//	make platform SEED=n EVENTS=restore,clone  one scenario
//	make platform EVENTS=enroll,rotation       one enrolled scenario
//	make platform FOLLOW=used                  the agents and the balancer follow only what they use
//	make platform-mutants                      each bug in simbug.Platform must be found
//
// FOLLOW may also be "all". Without it, and in the short run, each scenario has agents of both kinds.
//
// ARGS=-keep keeps the logs of a successful run, and ARGS=-scenarios=4 runs more seeds at once. A
// seed determines the events and their targets, but not the timing of the processes. A failure
// prints the wrong answers, the steps so far, the directory with the logs, and a replay command.
//
// # Adding an event
//
// Write a function in the events_*_test.go file of its area, and add it to the table at the top of
// that file. The function causes the fault. Inside world.during, it changes the expected state and
// calls world.check. It then ends the fault, and the scenario checks recovery. Take random choices
// only from world.rng. Set the event's slow or long field if it takes more than a few seconds. To
// add a reader, add a probe in addProbes. If the fault is a problem that the members must list,
// record it in the expected state, as host.stuck does, and derive the problem in expectedProblems.
package platform
