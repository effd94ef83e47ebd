// Package link, which may change in any release, replicates another cluster's registry, or a prefix
// of its keys, into the local store. `muster link` calls [Run].
//
// # Replication
//
// Any number of replicators may run, and a lock in the local store makes one of them active. The
// active replicator reads all of the source's keys at one revision, writes the differences to the
// local replica, and watches the source from that revision. Each transaction also writes a cursor,
// which records the replicated revision, and is conditional on the lock and on the cursor's
// previous version. The next replicator therefore resumes at the exact revision, and a replicator
// that lost the lock cannot write. If the source has compacted that revision, the replicator reads
// all keys again.
//
// Changes are batched for up to 10 ms, so a link costs the local cluster at most 100 transactions a
// second. A source revision stays in one transaction unless it exceeds 1 MiB or 3,600 keys.
//
// Every 15 s the replicator reads the source's revision from a quorum and waits for the watch to
// reach it. Only this heartbeat marks the replica as current. If the connection stays open but
// delivers nothing, the replica becomes stale, and the replicator reconnects within about 30 s.
//
// The replica of a registry includes the addresses of hosts. A replica that release 0.3.0 stored
// lacks them, so a replicator that finds one reads all keys again.
//
// # Rejected keys
//
// A key that the local cluster rejects, for its size or for lack of permission, is skipped and
// named in the cursor. Its previous value is deleted, and the key is retried every 15 s. While the
// local store is full, the replica becomes stale, and the replicator only deletes the instances
// that are deregistered, failing or draining at the source.
//
// # A replaced source
//
// A source that was restored or bootstrapped again may be empty. The replicator detects this by the
// history ID. If the source reports none, the signs are a changed cluster ID, a change of the
// random ID that `muster ctl dc` stores, a lower revision, or different data at the cursor's
// revision. The replicator then delays deletes: for ten minutes in the registry, and for plain keys
// until Run is called with [Config.AcceptSource]. The registry's puts and drains are never delayed.
// A checksum in the cursor distinguishes local edits from differences in the source.
//
// # Held keys
//
// A plain key is held if its local value may be newer than the source's: it was written locally, or
// the source was restored. It follows again when the source writes it, or with AcceptSource. Local
// deletions are repaired when the replicator next connects.
//
// A watch on the replica finds local writes. The cursor does not list the held keys, whose number is
// unbounded. A listing finds them again: a value that differs is held unless the source wrote it
// after the cursor's revision. For keys that the source lacks, the cursor has a few spans of local
// revisions that tell a held key from one that the source has deleted. The cursor's checksum
// includes the held values.
//
// The revisions of two clusters have no order. After it finds a local write, the replicator
// therefore reads the source's revision. Once the watch has reached it, the cursor records that all
// further changes are newer than the write. Until then, a change may have been delayed by a
// partition, and the key stays held. The exception is a change that a running watch delivers before
// the write is found or within a second after: the source is evidently connected, so it wins, and
// the cursor names the key for a day.
//
// # Invalid configurations
//
// Run fails if the local cluster has no name, the source has an unexpected name or the local name,
// the destination holds keys or overlaps another replica, or a prefix is in /muster/. It does not
// replicate keys that the source itself replicates.
//
// A new link prefers the source with the expected name. It accepts an unnamed one only at a
// majority of the source's endpoints.
package link
