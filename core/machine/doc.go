// Package machine is the deterministic state machine: the whole replicated state
// (keys, leases, members, alarms, settings) and the one function that changes it.
//
// Apply(index, term, command) executes one command. It reads no clock, no
// randomness and no I/O, so every member that applies the same log has the same
// state, and a member that starts from a checkpoint has it too. Commands come in
// batches, one log entry each (Commands); EndEntry closes an entry. Publish
// freezes the state into a View, which readers use without any lock.
//
// # Main types
//
//   - Command, Kind: what travels through the log; its layout is fixed for ever.
//   - Machine: the state and its owner's interface.
//   - View: the state at the end of one entry. Buckets gives it as a checkpoint in
//     etcd's own layout, Restore and Refound read one, etcd's included.
//   - Level: which commands the cluster's members understand, all of them.
//   - Settings: the limits that affect results, the quota among them (quota.go
//     enforces it). They are replicated: a flag on one member can't make it refuse
//     what the others accept. The leader's flags become the cluster's, once a term.
//   - Permit: what a user may do by a View; it walks a request for all that it touches.
//   - Origin: what a change was to clients of etcd's v2 API, kept beside the key.
//   - CheckDelete, CheckTxn: the checks that need no state,
//     for core/rpc to make before it proposes.
//
// # A new command
//
// Members of two releases run side by side while a cluster is upgraded, and one that
// meets a command it doesn't know stops. So what is added to the replicated state is
// held back until all members speak its Level, and refused by name until then. All
// that is added between two releases has one level, Latest. If that is the level of
// the commit in .ci/last-release, begin the next one: Latest = 3.
//
//  1. Add the Kind (command.go) and its line in the table kinds (level.go), with Latest.
//  2. Write what it does: a case in execute (apply.go). What it adds to the state goes
//     into View, Buckets and Restore under keys of its own, written only where it is
//     there; and into the running hash by a new effect, new refusals by new codes.
//  3. Propose it: Node.Propose, or Stepper.own for the leader's. Both hold it back, the
//     former with an error that core/rpc passes on. There is nothing more to ask.
//
// A new field in an old command's body is skipped by earlier releases, whose state
// would differ from then on. Who sends one asks first: Node.Allow(ctx, "what it is for",
// machine.Latest). Likewise a new setting is left out of SetSettings while View.Level is lower.
//
// An old command that is to do something else does so from the entry on that raises the
// level, which is the same one for all members: if m.level >= 2 { … } else { as before }.
// Its replay from an older log gives what it gave.
//
// Tests of the machine begin at FirstLevel, as clusters do; Apply doesn't ask for the
// level. One run in four of the simulator is an upgrade, so a command that its clients
// send (core/simtest/client.go) is tested beside members that lack it.
//
// # Concurrency
//
// A Machine belongs to one goroutine, the applier. Views, and the events and
// results handed out, may be shared by any number of goroutines.
//
// # Invariants
//
//   - Apply never panics, whatever the bytes: it refuses, and equally on all members.
//   - A command that is refused changes nothing but, for ErrNoSpace, the alarm list.
//   - Each command takes at most one revision. A published view ends with an entry.
//   - Batching, publishing, physical compaction, checkpoints and whether replies were
//     wanted leave results, state and running hash as they are (the metamorphic test).
//   - A lease that is expired or revoked takes its keys along in the same revision,
//     in key order; a key is attached to the lease its record names and to no other.
//   - While users are on, a client's command is carried out only if its user may do all
//     that it touches by the users and roles of that moment, whatever they were before.
//   - An expiry takes effect only in the term whose leader proposed it.
//
// # Refused by name
//
// Kinds, formats, settings and levels that this release doesn't know
// (ErrUnknownCommand: the member must stop, see Fatal), checkpoints of newer
// releases.
//
// # Where it differs from etcd
//
// A write refused for want of space is not applied (etcd applies it and reports
// an error). A put with ignore_value whose key an overlapping delete of the same
// txn has just removed starts from an empty value (etcd crashes). keys_only
// leaves out values alone, as etcd up to 3.6 (3.7 leaves out the lease as well,
// unless it sorts by value). A range with a sort target but no order is sorted before it is cut to
// its limit (etcd cuts first). NOSPACE clears itself.
//
// cmd/muster/differential finds such differences, and lists them with the wire's own.
package machine
