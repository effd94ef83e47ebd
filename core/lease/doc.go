// Package lease, which may change in any release, implements leases: a replicated table of grants,
// and the leader's unreplicated timers that decide when they expire.
//
// Table is part of the replicated state. It changes only when a command is applied, uses no clock
// and is equal on all members. Lessor runs only on the leader. It tracks the deadlines but changes
// no state: it only returns the leases whose expiry should be proposed. The proposal carries the
// leader's term and is applied only in that term, so a deposed leader cannot expire a lease that
// its successor renewed.
//
// # Main types
//
//   - Table holds the leases and their attached keys. TableView is an immutable copy.
//   - Lessor is promoted and demoted with the leadership. It renews leases and returns those due
//     for expiry or a checkpoint. The caller reports applied commands to it with Granted, Revoked
//     and Checkpointed.
//
// # Guarantees
//
//   - A lease never expires before its TTL has passed since the last acknowledged renewal, as
//     measured by the leader's monotonic clock.
//   - A lease may expire late, because a new leader restarts every TTL. Repeated elections cannot do
//     that for ever; see elections.go. The delays of queues lose only a few seconds; see timer.go. The
//     leader's clock also stops while renewals cannot reach it.
//   - A lease that becomes suspect when it expires is kept until the suspicion ends, and can still
//     be renewed. See Breaker.
//   - While a lease's expiry or checkpoint is being committed, its renewals wait for the outcome.
//
// # Concurrency
//
// Table and Lessor are not safe for concurrent use; TableView is. Publishing a view takes O(1)
// time, and later writes copy only the B-tree nodes on their path.
//
// # Cost
//
// Attach and Detach take O(log n) time in the total number of attachments, regardless of how many
// keys one lease has. Renew takes O(1) time, because the heap of deadlines is updated lazily.
//
// # Errors
//
// Grant rejects ID 0, which means no lease, an ID in use, and a TTL above MaxTTL. Renew returns
// ErrNotFound for an unknown lease, and ErrNotLeading unless the lessor is promoted. After
// ErrExpiring, ErrSuspect or ErrCheckpointed, the caller waits for a log entry and retries.
package lease
