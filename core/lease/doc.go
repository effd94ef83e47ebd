// Package lease holds leases: the replicated table of grants, and the leader's unreplicated clock that decides when one
// has run out.
//
// The two are kept apart on purpose. Table is part of the replicated state: it changes only when a command is applied,
// knows no time and is equal on all members. Lessor runs only on the leader. It knows the deadlines, but changes no
// state: it only names the leases whose expiry should be proposed. The proposal carries the leader's term and is
// applied only in that term, so a leader that was replaced without noticing cannot expire what its successor renewed.
//
// # Main types
//
//   - Table: Grant, Revoke, Checkpoint (of a remaining time), Attach and Detach of keys; TableView is an immutable
//     copy.
//   - Lessor: Promote and Demote as leadership comes and goes, Renew, Expired, Checkpoints; applied commands are
//     reported to it by Granted, Revoked, Checkpointed.
//
// # Promises
//
//   - A lease never expires before its TTL has passed since the last renewal that was answered, by the leader's
//     monotonic clock, counted from that answer.
//   - It may expire late: a new leader starts every lease afresh.
//   - A lease that becomes suspect when it runs out is kept until the suspicion ends, and can still be renewed: see
//     Breaker.
//   - Once its expiry (or a checkpoint of its remaining time) is on the way through the log, renewals of that lease
//     wait for the outcome.
//
// # Concurrency
//
// Table and Lessor have one owner each and are not synchronised. TableView is immutable and safe for any number of
// goroutines; publishing one is O(1), and writes after it copy only the path they touch, as tidwall's B-tree does it.
//
// # Cost
//
// Attach and Detach are O(log n) in the number of all attachments, however many keys one lease has. Renew is O(1):
// deadlines are moved lazily in the heap.
//
// # Refused
//
// Grant refuses id 0 (it stands for no lease), an id in use, a TTL above MaxTTL. Renew refuses an unknown lease
// (ErrNotFound), and any lease unless the member leads (ErrNotLeading). After ErrExpiring, ErrSuspect or
// ErrCheckpointed the renewal waits for a log entry and is tried again.
package lease
