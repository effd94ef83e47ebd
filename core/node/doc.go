// Package node, which may change in any release, combines raft, the state machine, the log and the
// watch hub into one cluster member.
//
// # Main types
//
//   - [Stepper] is pure: no goroutine, no clock, no I/O. It decides when to propose, forward, read,
//     renew, expire, check hashes and change the membership.
//   - [Applier] applies committed entries to the machine.
//   - [Member] is a member without goroutines: the state recovered from its directory, a Stepper
//     and an Applier. core/simtest drives it from a seed exactly as [Node] does.
//   - [Node] is the shell around a Member: the goroutines that own the log, the machine, the peer
//     streams and the checkpoints, and the calls that core/api/v3rpc makes.
//
// # The parts of a Stepper
//
// Each part is a type with its own state. base.go has the shared state: raft, the time, the role
// and the effects.
//
//	proposals.go   appends, forwards or holds batches
//	inflight.go    follows batches into the log, and proposes the lost ones again
//	succession.go  gives up a dead or silent leader, and ranks the candidates
//	reads.go       the read barrier (ReadIndex)
//	leases.go      renewals and expiry; leases_remaining.go records remaining times
//	suspects.go    retains leases when too many expire at once
//	confchange.go  membership changes and their safety rules
//	applygate.go   delays a membership change until its commit is on disk
//	contacts.go    failure detection: which members were heard recently
//	strain.go      whether the member is overloaded or stuck
//	transfer.go    leader transfer: on request, before a removal, when the disk hangs
//	hashcheck.go   hash checks, and which member has diverged
//	history.go     holds requests until the cluster has the lowest served level and a history ID
//	level.go       raises the feature level
//
// # The goroutines of a Node
//
//   - loop owns the Stepper, and through it raft and the log window. Its input is the inbox: client
//     batches, peer messages, finished disk work.
//   - disk owns the wal.Log. It drains its queue with one write per task and one fdatasync for all,
//     and reports completion in order.
//   - apply owns the machine.Machine. It applies entries, publishes the view, notifies the hub and
//     the loop, and wakes the waiters, in that order.
//   - checkpoint starts when a checkpoint is due and writes a published view. Each checkpoint that
//     is being sent to a follower has another goroutine.
//   - the ticker (internal/base/idleticker) sends the loop its ticks.
//   - publishSelf proposes this member's name and client URLs, and exits.
//   - core/transport has goroutines of its own.
//
// # Lock order
//
// inbox.mu guards the inbox and the waiter table. It is held for a few hundred nanoseconds, longer
// only by the sweep for overdue waiters once per tick. Nothing else is locked while it is held.
//
// # The path of a put
//
//  1. [Node.Propose] adds the command to the open batch (inbox.enqueue) and waits.
//  2. The loop passes the batch to [Stepper.Submit]. A leader appends it. A follower forwards it
//     and later recognises it in its own log; the leader replies only to refuse. The batch is
//     held until a reachable leader accepts it.
//  3. The disk goroutine makes it durable ([Member.Write]), and raft commits it once a quorum has.
//  4. The apply goroutine of the member that the client called executes it ([Applier.Run]) and
//     hands the result to the waiter.
//
// # Overload
//
// A write is pending until it is applied. Beyond about 1,000 pending writes, each user has its own
// queue, so one user's backlog does not hold up another's writes. At the limit, the member rejects
// only users who have at least an equal share pending, so the total can reach twice the limit
// (shares.go). When it rejects many writes, core/api/v3rpc delays each error by up to 2 s, to slow
// down clients that retry immediately.
//
// A transaction counts as several writes, according to its operations and the keys and bytes that
// it reads. Deleted keys in a range count until they are compacted. The more expensive branch is
// normally charged, because the member cannot know which will run.
//
// A heavy write blocks all other writes. Heavy writes therefore take turns, and under load each is
// followed by a pause three times as long.
//
// # Other entry points
//
//   - A lease expires in [Stepper.Tick], which proposes a command that is valid only in the
//     leader's term.
//   - A linearizable read waits in [Node.ReadBarrier] for [Stepper.Read]. After a start, local
//     reads wait in [Node.CatchUp], unless the member finds no leader (outage.go).
//   - Membership changes begin in members.go; admit.go adds self-joining members, and replace.go
//     decides whether they may take the place of a dead one.
//   - Crash recovery is in open.go.
//   - Packages join and bootstrap handle a member's first start. restore, etcddata and recovery
//     create data directories.
//
// # Invariants
//
//   - A command is acknowledged only when a quorum has it on disk and this member has applied it.
//     Waiters and the hub are notified after the view is published.
//   - A removal, promotion or change of peer URLs is acknowledged only when a quorum also has its
//     commit on disk.
//   - A command is proposed again only once no log can commit its earlier copy.
//   - The node stops after a failed log write, because the disk's contents are unknown.
//   - On open, after any crash, the log starts at or before the newest checkpoint and reaches at
//     least as far.
//   - A lease is renewed only by a leader that has applied its term's first entry and that a quorum
//     confirmed after the client sent the renewal.
//
// # Errors
//
// ErrNoLeader, ErrTooManyRequests and the refusals of membership changes mean that nothing will be
// applied. After ErrLeaderChanged, ErrTimeout, ErrStopped or the end of the caller's context the
// outcome is unknown.
//
// Open refuses a directory that is in use, belongs to etcd, to another cluster or to a removed
// member, or whose log and checkpoints don't match. Each error in open.go names its remedy. Package
// join refuses to join a cluster that has not added this member or in which too few members
// confirm it. Package bootstrap refuses to recreate a cluster that knows this member.
package node
