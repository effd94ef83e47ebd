// Package sweep holds the leader's rules for hosts and services. They maintain what no agent can
// write, because it is silent or gone.
//
// # Rules
//
//   - A host whose renewal is overdue becomes suspect, unless a member may be at fault (overdue.go).
//   - The last instances of a service are kept when their agents' leases expire (kept.go).
//     So are those of the sidecars and programs behind a silent agent (relayed.go).
//   - An expired instance ends when others have taken over its traffic (takeovers.go), or when its
//     address has a new owner (addresses.go). It leaves the lookups that others have taken over
//     (displace.go).
//   - A host whose lease ends is recorded as lost (hosts.go), unless it has left (departures.go).
//   - A service that loses its last instance is recorded as vanished (services.go), and one without
//     a healthy instance as having an outage (outages.go). The record says whether its instances
//     were all still starting (starting.go).
//   - The drained instances of a service that has a minimum are recorded (drains.go).
//   - The checks with which a service last passed are recorded (passed.go).
//   - A lost host's record notes the services for which it was replaced, or that were forgotten
//     (recoveries.go).
//   - Those records are deleted when they are too old or too many (state.go).
//   - The instances of a revoked or replaced host are removed (revoked.go).
//   - An absent ephemeral host loses its name (ephemeral.go), and does so sooner if another machine
//     waits for it. That machine inherits no drain (successors.go).
//
// The first three are functions of the store, the renewals and the time. silence.go gathers those
// inputs and writes the results.
//
// # Overdue renewals
//
// An overdue renewal reveals what a connection cannot: a frozen agent, a host whose member failed
// with it, and a host behind a proxy or a NAT that changes ports. Its time starts again after an
// election, and when a member fails or stalls.
//
// # Replacement
//
// Confirmed instances of any priority can replace an expired one. If many leases expired together,
// instances from before the silence count only if its agent was shut down and theirs kept running.
// A standby that has taken over always counts, but only in the lookups that it matches.
//
// For an expired instance with the tags primary and shard-a, in the zone z1:
//
//	Confirmed instances                Lookups that still find it
//	primary, shard-a in z1             none
//	primary, shard-a in z2             those that name z1
//	primary, shard-b in z1             those that name shard-a
//	replica, shard-a in z1             those that name primary
//	the last two together              those that name both primary and shard-a
//	only a canary with a lower weight  all
//
// An expired instance also ends before its time if:
//
//   - it is deregistered or drained, or its host is drained, revoked or forgotten;
//   - a host with its address, or an instance with its address and port, first appears after it
//     went silent;
//   - another machine waits for its host's ephemeral name;
//   - its host has not been heard since a restore, unless that is true of three or more hosts and
//     the service has no confirmed instance.
//
// # Rounds
//
// The sweep reads the store's events since its last round, and then compares what it has learnt
// with the current view. Each write is conditional on the revision of the key that it replaces, so
// a deposed leader does no harm. A new leader reads the recent events again. Its predecessor's
// writes are among those events, so it knows which losses are already recorded. It judges each loss
// by the host's record as of that revision and by the later events, never by the current record.
// A compaction within about a second of a removal can therefore hide that it was an accident.
package sweep
