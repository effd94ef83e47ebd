// Package replica, which may change in any release, owns raft's RawNode and the in-memory window of
// the log that raft reads.
//
// A Replica has no goroutine or clock and does no I/O. Ticks, peer messages and finished disk work
// are arguments, and [Replica.Ready] returns the resulting work as plain values. The goroutines
// that write the log, apply entries and send messages belong to core/node; the simulator drives the
// same structure from a seed.
//
// # Types
//
//   - [Replica] wraps raft.RawNode in AsyncStorageWrites mode.
//   - [Window] implements raft.Storage. It holds every unapplied entry and a bounded tail of
//     applied ones. For older entries it returns raft.ErrCompacted, which makes raft send the
//     follower a checkpoint.
//   - [AppendTask] is one log write, [ApplyTask] is a run of committed entries or a checkpoint to
//     restore, and [Output] is all the work of one Ready.
//
// # Contract
//
// One goroutine calls a Replica's methods. The caller performs AppendTasks in order, syncs them if
// NeedsSync is true, and passes them to [Replica.Appended]. It likewise passes finished ApplyTasks
// to [Replica.Applied]. Each task is reported exactly once, or the process exits: a failed log
// write is never retried, because the disk's contents are unknown after a failed fsync.
//
// Invariant: the window accepts entries only once they are durable (in Appended, before raft is
// notified), so it never holds more than the disk would after a crash.
//
// # Errors
//
// New rejects a log that starts after the applied index or ends before it, and a commit index below
// the applied index. Step drops local message types and messages for other members. Propose fails,
// without appending, if this member is not the leader, is transferring leadership or holds too many
// uncommitted bytes.
package replica
