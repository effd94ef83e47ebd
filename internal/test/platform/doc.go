// Package platform tests that lookups stay correct through everyday operations. It contains only
// tests, and they run on Linux.
//
// A scenario starts the real binary as a cluster of three members, a remote cluster, a link and
// three agents, with TLS and narrow roles, on loopback addresses of its own. It then applies a
// sequence of events, interleaved with health changes, drains and writes. The test serves the
// instances' health checks, so it knows the true answer to every query.
//
// # What is checked
//
// The readers are DNS, HTTP and streams on members and agents; Consul's API, templates and the etcd
// endpoint on agents; the Go balancer and balance.Lookup; and the link's copy of a key. The queries
// are a local service, a service that fails over, a remote service, a key, and the anchor: a
// service that never changes.
//
//   - Within 45 s of an event, every reader returns the truth. Only a reader that the fault cuts
//     off may instead return an error or a result marked stale. A cut link has another 45 s, after
//     which its copy counts as stale.
//   - Within 45 s of a fault's end, every reader returns the unmarked truth, and neither an agent's
//     status nor the list of links shows a problem.
//   - While an agent or the link is stuck, its status says so.
//   - No reader ever denies the anchor, not even while it starts.
//   - Fencing tokens grow across restores, and a lock that is held is not granted again.
//   - No process prints a stack trace, or exits unless the test stops it.
//
// A template counts as marked stale if the agent's status does not call it current. The etcd
// endpoint and balance.Lookup have no stale mark; during a fault they must return something that
// was true since the fault began.
//
// A check returns as soon as all readers are correct, so a slow machine only lengthens the test.
//
// # Running it
//
//	make test                                  each short event once, with fixed seeds
//	make platform TIME=20m [SEED=n]            fresh seeds with all events
//	make platform SEED=n EVENTS=restore,clone  one scenario
//	make platform-mutants                      each bug in simbug.Platform must be found
//
// ARGS=-keep keeps the logs of a successful run, and ARGS=-scenarios=4 runs more seeds at once.
// A seed determines the events and their targets, but not the timing of the processes. A failure
// prints the wrong answers, the steps so far, the directory with the logs, and a replay command.
//
// # Adding an event
//
// Write a function in the events_*_test.go file of its area, and add it to the table at the top of
// that file. The function causes the fault, changes the truth and calls check inside world.during,
// and ends the fault. The scenario then checks recovery. Take random choices only from world.rng.
// Mark it slow or long unless it takes a few seconds. To add a reader, add a probe in addProbes.
package platform
