// Package machine is the deterministic state machine: the whole replicated state (keys, leases, members, users, alarms,
// settings) and the one function that changes it.
//
// Apply(index, term, command) executes one command. It uses no clock, randomness or I/O, so all members that apply the
// same log have the same state, including those that start from a checkpoint. Commands come in batches, one per log
// entry (Commands); EndEntry closes an entry. Publish freezes the state into a View, which readers use without a lock.
//
// # Main types
//
//   - Command and Kind are what the log carries. Their layout never changes.
//   - Machine is the state and its owner's interface.
//   - View is the state at a log entry boundary. Buckets exports it as a checkpoint in etcd's layout; Restore and
//     Refound read a checkpoint, including one from etcd.
//   - Level is the feature level: the set of commands that all members understand.
//   - View.History identifies the sequence of revisions. BeginHistory sets it and, after a restore, advances the
//     revision by the leader's clock (history.go).
//   - Settings are the limits that affect results, such as the quota (quota.go). They are replicated, so a flag can't
//     make one member refuse what the others accept. The leader's flags become the cluster's settings once per term.
//   - PrefixQuota limits the live keys under a prefix. Every write keeps its use exact (prefixquota.go), and is judged
//     by its net effect before it is executed (prefixquota_check.go).
//   - Permit is a user's permissions in a View. It checks every range that a request touches.
//   - Origin records which v2 action a change was. It is stored with the key.
//   - CheckDelete and CheckTxn are stateless checks that core/api/v3rpc makes before it proposes.
//
// # Adding a command
//
// Two releases run side by side during an upgrade, and a member stops when it meets an unknown command. An addition to
// the replicated state is therefore refused by name until all members support its Level. Everything added between two
// releases shares one level, Latest. If the commit in .ci/last-release already has that level, increase Latest first.
//
//  1. Add the Kind (command.go) and its line in the table kinds (level.go), with Latest.
//  2. Add a case to execute (apply.go). New state goes into View, Buckets and Restore under its own keys, written only
//     when present. Add it to the running hash as a new effect, and give new refusals new codes.
//  3. Propose it with Node.Propose, or with proposeOwn in core/node if the leader issues it. Both check the level;
//     Node.Propose returns an error that core/api/v3rpc passes on.
//
// Earlier releases skip a new field in an old command's body, and their state would diverge. Code that sends such a
// field first calls Node.Allow(ctx, "what it is for", machine.Latest). Likewise, SetSettings leaves out a new setting
// while View.Level is lower.
//
// An old command may change its behaviour from the entry that raises the level, which is the same entry on all members:
// if m.level >= 2 { … } else { as before }. Replaying an older log then gives the same results as before.
//
// Tests of the machine begin at FirstLevel, as clusters do; Apply doesn't check the level. One simulator run in four is
// an upgrade, so a command that its clients send (core/simtest/client.go) is tested beside members that lack it.
//
// # Concurrency
//
// A Machine belongs to one goroutine, the applier. Any number of goroutines may share views, events and results.
//
// # Invariants
//
//   - Apply never panics on any input. It refuses bad input the same way on all members.
//   - A refused command changes nothing, except that ErrNoSpace raises an alarm.
//   - Each command but BeginHistory takes at most one revision. A published view ends at an entry boundary.
//   - Results, state and running hash don't depend on batching, publishing, physical compaction, checkpoints or whether
//     replies were wanted. A metamorphic test checks this.
//   - The keys of an expired or revoked lease are deleted in the same revision, in key order. A key is attached only to
//     the lease that its record names.
//   - With authentication enabled, a client's command is executed only if its user has all the permissions it needs at
//     the time it is applied.
//   - An expiry takes effect only in the term whose leader proposed it.
//
// # Refused by name
//
// Kinds, formats, settings and levels that this release doesn't know (ErrUnknownCommand: the member must stop, see
// Fatal), and checkpoints of newer releases.
//
// # Differences from etcd
//
//   - A write refused for lack of space is not applied. etcd applies it and reports an error.
//   - A put with ignore_value, whose key an overlapping delete in the same txn has just removed, starts from an empty
//     value. etcd crashes.
//   - keys_only omits only the values, as in etcd up to 3.6. etcd 3.7 also omits the lease, unless it sorts by value.
//   - A range with a sort target but no order is sorted before it is cut to its limit. etcd cuts first.
//   - The NOSPACE alarm clears itself. While it is raised, the registry's health reports and overrides use a reserve.
//
// internal/test/differential finds such differences, and lists them with those of the wire protocol.
package machine
