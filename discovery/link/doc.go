// Package link copies another cluster's registry, or a prefix of its keys, into the own store. `muster link` is this package's [Run].
//
// # How a copy is kept
//
// Any number of copiers may run; a lock in the own store lets one work. That copier lists the source at one revision, writes the
// differences, and watches from there. Each transaction also writes a cursor, and is conditional on the lock and on the cursor's
// previous version. So a successor resumes at the exact revision, and the write of a copier that lost the lock is refused. If the
// source has compacted that revision, the copier lists again.
//
// Changes are merged for up to 10 ms, so a copy costs the own cluster at most 100 transactions a second. A source revision stays in
// one transaction unless it exceeds 1 MiB or 3,600 keys.
//
// Every 15 s the copier asks the source's quorum for its revision, and waits for the watch to reach it. Only that marks the copy as
// current: a connection that stands but delivers nothing makes the copy stale, and is replaced.
//
// # Rejected keys
//
// A key that the local cluster rejects, for its size or for lack of permission, is skipped and named
// in the cursor. Its previous value is deleted, and the key is tried again every 15 s. While the local
// store is full, the copier deletes the instances that left, fail or drain, and the copy becomes stale.
//
// # A replaced source
//
// A source that was restored or bootstrapped again may be empty. The copier recognises one by its
// history ID and, for members without one, by its cluster ID, the random ID that `muster ctl dc` stores,
// a revision that went back, or a history that differs at the cursor. It then copies puts at once and
// holds deletes back: ten minutes for the registry, and until [Config.AcceptSource] for plain keys.
// Drains are never held. A checksum in the cursor tells local edits from differences in the source.
//
// # Refusals
//
// Run refuses an own cluster without a name, a source of another name or of the own name, a destination that holds keys or overlaps
// another copy, and prefixes under /muster/. It does not copy what the source has copied itself.
package link
