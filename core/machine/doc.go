// Package machine, which may change in any release, is the deterministic state machine. It holds
// the whole replicated state: keys, leases, members, users, enrolled identities, alarms and
// settings.
//
// Machine.Apply executes one command. It uses no clock, randomness or I/O, so all members that
// apply the same log have the same state, including those that start from a checkpoint. Each log
// entry holds a batch of commands (Commands), and EndEntry ends an entry. Publish returns an
// immutable View, which readers use without a lock.
//
// # Main types
//
//   - Command and Kind define the contents of the log. Their layout never changes.
//   - Machine holds the state and applies commands to it.
//   - View is the state at a log entry boundary. Buckets exports it as a checkpoint in etcd's
//     layout; Restore and RestoreAsNewCluster read a checkpoint, including one from etcd.
//   - Level is the feature level: the set of commands that all members support.
//   - View.History is the history ID, which a restore changes. BeginHistory sets it and, after a
//     restore, advances the revision based on the leader's clock (history.go).
//   - Settings are the limits that affect results, such as the quota (quota.go). They are
//     replicated, so a flag cannot make one member reject a command that the others accept. The
//     leader's flags become the cluster's settings once per term.
//   - PrefixQuota limits the live keys under a prefix. Every write updates the quota's usage
//     (prefixquota.go). Before a write is executed, its net effect is checked against the quota
//     (prefixquota_check.go).
//   - Append writes values under the next numbers of a sequence, and trims it (append.go).
//     SequencePosition reads where a sequence ends, and FindAppend whether a request was executed.
//   - Permit holds a user's permissions in a View. It checks every range that a request accesses.
//   - Origin records the v2 action that made a change. It is stored with the key.
//   - CheckDelete and CheckTxn are stateless checks that core/api/v3rpc makes before it proposes.
//
// # Adding a command
//
// Two releases run side by side during an upgrade, and a member stops when it encounters an unknown
// command. A new replicated feature is therefore rejected with an explicit error until all members
// support its Level. Everything added between two releases shares one level, Latest. If the commit
// in .ci/last-release already has that level, increase Latest first.
//
//  1. Add the Kind (command.go) and its line in the kinds table (level.go), at level Latest.
//  2. Add a case to execute (apply.go). Add new state to View, Buckets and Restore under its own
//     keys, written only when present. Add a new effect to the running hash, and give new errors
//     new codes in errorCode.
//  3. Propose it with Node.Propose, or with proposeOwn in core/node if the leader issues it. Both
//     check the level; Node.Propose returns an error that core/api/v3rpc passes on.
//  4. Describe it in core/describe. In core/node, say whether it is urgent (urgent.go) and, if it
//     writes keys, how the journal records it (journal.go).
//
// Earlier releases skip a new field in an old command's body, and their state would diverge. Code
// that sends such a field must first call Node.Allow(ctx, "feature name", machine.Latest).
// Likewise, SetSettings omits a new setting while View.Level is too low.
//
// An old command may change its behaviour from the entry that raises the level, which is the same
// entry on all members: if m.level >= 2 { … } else { as before }. Replaying an older log then gives
// the same results as before. The conditions on levels up to Floor remain for that reason alone: no
// member serves below Floor, so code outside this package need not check for those levels.
//
// Tests of the machine start at FirstLevel, as clusters do; Apply does not check the level. One
// simulator run in four is an upgrade. If the simulator's clients send the new command
// (core/simtest/client.go), it is therefore also tested with members that do not support it.
//
// # Concurrency
//
// Only one goroutine, the applier, may use a Machine. Any number of goroutines may share views,
// events and results.
//
// # Invariants
//
//   - Apply never panics on any input. It rejects invalid input in the same way on all members.
//   - A rejected command changes nothing, except that ErrNoSpace raises an alarm.
//   - Each command except BeginHistory creates at most one revision. A published view ends at an
//     entry boundary.
//   - Results, state and running hash do not depend on batching, publishing, physical compaction,
//     checkpoints or whether replies were requested. A metamorphic test checks this.
//   - The keys of an expired or revoked lease are deleted in the same revision, in key order. A key
//     is attached only to the lease that its record names.
//   - With authentication enabled, a client's command is executed only if its user has all required
//     permissions at the time it is applied.
//   - An expiry takes effect only in the term whose leader proposed it.
//
// # Newer releases
//
// Unknown kinds, formats, settings and levels yield ErrUnknownCommand, and the member must stop
// (see IsFatal). Checkpoints of newer releases yield ErrNewerCheckpoint.
//
// # Differences from etcd
//
//   - A write rejected for lack of space is not applied. etcd applies it and reports an error.
//   - A put with ignore_value, whose key an overlapping delete in the same txn has just removed,
//     writes an empty value. etcd crashes.
//   - keys_only omits only the values, as in etcd up to 3.6. etcd 3.7 also omits the lease, unless
//     it sorts by value.
//   - A range with a sort target but no order is sorted before its limit is applied. etcd applies
//     the limit first.
//   - The NOSPACE alarm clears automatically. While it is raised, the registry's health reports and
//     overrides can still be written, using reserved space. So can the fence of a sequence.
//
// internal/test/differential finds such differences, and lists them with those of the wire
// protocol.
package machine
