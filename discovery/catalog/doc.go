// Package catalog, which may change in any release, caches the service registry in memory. An
// immutable [Snapshot] holds all services, their instances and their effective health. It is
// replaced atomically as the store changes, so DNS answers and load-balancing decisions need no
// I/O.
//
// [Open] starts a [Catalog], and [Catalog.Snapshot] returns the latest snapshot. [Catalog.Updates]
// and Config.OnChange report changes.
//
// # Feed
//
// The catalog reads /muster/v1/ through package sdk/cache. While the store is unreachable, it keeps
// the last snapshot and [Catalog.Staleness] grows. With Config.File, the snapshot also survives
// restarts. An undecodable value is skipped, counted, and logged once per key.
//
// # Who gets traffic
//
// Every reader uses the field Serving of the instances that [Snapshot.Route] returns, or
// [ServiceView.Select] on the result of [Snapshot.Lookup]. Among the instances of one priority that
// match the reader's filter:
//
//  1. Confirmed instances, which are healthy and not suspect, get traffic.
//  2. If suspects outnumber them, so do the suspects whose hosts are in contact, and those to which
//     the reader can connect.
//  3. If that leaves nobody, all suspects do, until their leases expire and another priority or data
//     centre takes over.
//
// Rule 2 also applies if the silent instances have most of the weight.
//
// A suspect whose check has timed out may hang, so it does not prevent rule 3. If it accepts
// connections, though, silent suspects that fail their probes stay out.
//
// A service is protected under its protect threshold, or if only instances with mistyped checks are
// left. Without a threshold, the protection covers only those.
//
// Critical instances get traffic while the service is protected, and while their failure is
// provisional and would move the traffic to a standby. Of the priorities that then have instances,
// only the best gets traffic. The balancer also sees the others: see [ServiceView.WithStandbys].
//
// # Probes
//
// If Config.Probe is set, the catalog connects to one TCP port of each suspect that rule 2
// concerns, at most 20 times a second in all, and sends nothing. The same rule covers the last
// instances of an agent after they have expired. A new result publishes a Snapshot with the same Rev.
//
// A probe may take 1.5 s. A failure is repeated after 5 s, and successes at gaps that grow to 15 s.
// In a large service, ten successes stand for the other suspects until those have had their turn.
//
// Only services that were looked up are probed, and a lookup never waits for a result. The first
// one therefore gets silent suspects only by rule 3, and finds no expired instance.
//
// From Linux, the handshake is never completed. On other systems the application sees the
// connection, so probes stop after 50 successes. Link-local and multicast addresses are never
// probed. A cluster on loopback probes only loopback addresses, and no other cluster probes those.
//
// # Hosts
//
// An agent records its host's own address under /muster/v1/node/, and [Snapshot.Host] returns it. A
// change of such an address is reported in Change.Hosts, and changes no service.
//
// # Restored or replaced clusters
//
// After a restore or a new bootstrap, the catalog reads the registry again. A service that would
// lose all of its instances retains them until one is registered again, for ten minutes at most,
// and has ServiceView.RetainedSince set. Drained instances, overrides and policies are not
// retained. The address of a host is retained in the same way, unless the host is lost. When the
// retention ends, the catalog publishes a new Snapshot with the same Rev.
//
// # Other data centres
//
// After [Catalog.FollowLinks], a second feed reads /muster/far/, where `muster link` keeps copies
// of other clusters' registries. Each Snapshot then carries one Snapshot for each copy
// ([Snapshot.In]), and [Snapshot.Route] applies a service's failover policy. A change in a copy
// publishes a new Snapshot with the same Rev.
//
// # Following only what is used
//
// Under [FollowUsed], the catalog subscribes to single topics, such as a service or a node, over one
// stream. Its cost then depends on what the program uses, not on the size of the registry. Snapshots
// are partial: a consumer calls [Snapshot.Knows] before it reads, and [Catalog.Require] if the
// answer is no. It must never report an unknown topic as absent.
//
// A service that has existed stays followed for eight days after its last use, and so does a list
// of names. Absent services, nodes and addresses stay for ten minutes. The two classes have separate
// limits, of 10,240 and 2,048 topics. [Catalog.Pin] exempts a topic, and nothing is dropped during an
// outage. The topics are saved at Config.File with the suffix ".used".
//
// The catalog also copies the whole registry for 20 minutes after each use of [AllTopic], and while
// the server is etcd, which serves no topics. Snapshots are not partial meanwhile. An agent's
// blocking queries all return once when that begins or ends.
//
// Consul's API shows an instance without a node on the node ip-ADDRESS. If a real host has that
// name, its topic omits such instances.
//
// One builder makes both kinds of snapshot, from keys (mirror.go) or from the records of topics
// (used_draft.go), and one rule of retention applies to both (retain.go). A partial snapshot lists
// no undecodable keys, and after a restore it can retain only what its topics held.
//
// # Cost
//
// Services are stored in a persistent trie of depth two with 64 children per node. Publishing a
// change copies two nodes, one bucket and the instance list of the changed service, regardless of
// the number of services. Events that arrive together are published together.
//
// # Invariants
//
// A Snapshot and its views never change, so any goroutine may read them. Instances are sorted by ID
// and services by name. Snapshots fall on revision boundaries, so records written in one
// transaction appear together. Rev decreases only after the store was restored or replaced, which
// arrives as a full resync.
//
// # Concurrency
//
// Each feed's goroutine owns its mutable state, and one mutex serializes publication. OnChange is
// called under that mutex and must not block.
package catalog
