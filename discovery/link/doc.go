// Package link replicates another cluster's registry, or a prefix of its keys, into the local
// store. `muster link` calls [Run].
//
// # Replication
//
// Any number of replicators may run, and a lock in the local store makes one of them active. It
// lists the source at one revision, writes the differences, and watches from there. Each
// transaction also writes a cursor and is conditional on the lock and on the cursor's previous
// version. A successor therefore resumes at the exact revision, and a replicator that lost the lock
// cannot write. If the source has compacted that revision, the replicator lists it again.
//
// Changes are merged for up to 10 ms, so a copy costs the local cluster at most 100 transactions a
// second. A source revision stays in one transaction unless it exceeds 1 MiB or 3,600 keys.
//
// Every 15 s the replicator reads the source's revision from a quorum and waits for the watch to
// reach it. Only this marks the copy as current. An open connection that delivers nothing makes the
// copy stale and is replaced.
//
// # Rejected keys
//
// A key that the local cluster rejects, for its size or for lack of permission, is skipped and
// named in the cursor. Its previous value is deleted, and the key is retried every 15 s. While the
// local store is full, the replicator deletes removed, failing and draining instances, and the copy
// becomes stale.
//
// # A replaced source
//
// A source that was restored or bootstrapped again may be empty. The replicator detects this by the
// history ID or, for members without one, by the cluster ID, the random ID that `muster ctl dc`
// stores, a lower revision, or a history that differs at the cursor. It then copies puts
// immediately but delays deletes: for ten minutes in the registry, and until [Config.AcceptSource]
// for plain keys. Drains are never delayed. A checksum in the cursor distinguishes local edits from
// differences in the source.
//
// # Invalid configurations
//
// Run fails if the local cluster has no name, the source has an unexpected name or the local name,
// the destination holds keys or overlaps another copy, or a prefix is under /muster/. It does not
// replicate keys that the source itself replicates.
package link
