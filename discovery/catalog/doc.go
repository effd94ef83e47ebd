// Package catalog holds the registry in memory: one immutable Snapshot of all services, their instances and their
// effective health, swapped atomically as the store changes, so that a DNS answer or a resolver's pick is pure memory
// work.
//
// # Types
//
//   - Snapshot, ServiceView, InstanceView: immutable; any number of goroutines may read them for as long as they like.
//   - Catalog: Open starts the feed, Snapshot returns the newest (nil until the first sync), Updates and
//     Config.OnChange tell of changes, Staleness tells how long ago the store was last heard.
//
// # Feed
//
// What happens under /muster/v1/ comes from a feed of package sdk/cache: while the store is out of reach the last snapshot
// stays, and Staleness grows; with Config.File it outlives the program, too. A value that can't be decoded is left out, counted, and logged once per key.
//
// # A new history
//
// After a restore or a new bootstrap the registry is listed again. A service that would lose all of
// its instances keeps them until one is registered again, for ten minutes at most, and has
// ServiceView.RetainedSince set. Drained instances, overrides and policies are not retained. The
// end of the retention publishes a new Snapshot with the same Rev.
//
// # Other data centres
//
// After Catalog.FollowLinks a second feed reads /muster/far/, where `muster link` keeps copies of other clusters' registries. Each
// Snapshot then carries one Snapshot for each copy (Snapshot.In), and Snapshot.Route applies a service's failover policy. A change in
// a copy publishes a new Snapshot with the same Rev.
//
// # Cost
//
// Services lie in a persistent trie of depth two and 64 children a node: publishing a change copies two such nodes, a
// bucket and the changed service's list of instances, whatever the number of services. Events that arrive together are
// published together.
//
// # Invariants
//
// A Snapshot never changes. Instances of a service are sorted by id; iteration is sorted by name. Snapshots fall on
// revision boundaries: an instance and the health written in the same transaction appear together. Rev never falls,
// except after the store itself was restored or replaced, which arrives as a full resync.
//
// # Concurrency
//
// Each feed's goroutine owns its mutable state, and one mutex orders what the feeds publish. OnChange is called under that mutex and
// must not block. Close awaits all goroutines.
package catalog
