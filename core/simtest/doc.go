// Package simtest, which may change in any release, is the deterministic simulator. It runs whole
// clusters from a seed: real steppers, logs, checkpoints, machines and watch hubs over a simulated
// network, disk and clock, in one goroutine and virtual time. DESIGN.md has the commands.
//
// # Main types
//
//   - [World] holds the virtual time, the event queue, the members, the network and the clients.
//     [Run] plays one seed and returns the first violation.
//   - member is one node.Member on a vfs.Mem, which loses unsynced data in a crash. A crash may
//     come between any two I/Os.
//   - client runs one operation at a time and records its start time, end time and result.
//   - operator adds, promotes, removes and replaces members, and changes their URLs. joining.go
//     simulates the related work of core/node's goroutines and of a process supervisor;
//     addresses.go simulates core/transport's rules for addresses and removed members.
//   - oracle records the committed history, and its roster records the membership.
//
// # What is checked
//
//   - core/spec executes every committed entry too. Its revisions, responses and errors must match
//     the members'. The whole state, including leases, is compared periodically.
//   - Every member applies the same entries and events and has the same running hash at each index.
//     Every value is written once.
//   - No command is applied twice, after its refusal, or after newer ones once its caller has given up
//     (spec.Writes). Scripted failovers also bound the election's time, and allow no failed write.
//   - State survives a restart: everything that a view exports equals the checkpointed state
//     (durability.go). Revisions that are not compacted keep their contents.
//   - One run in four is a rolling upgrade or a restart on old data (upgrade.go). No member may
//     receive an unknown command, and all new features must work at the end.
//   - The history ID is that of the first committed BeginHistory. It is set by the same log entry
//     that raises the feature level.
//   - Every key's history is linearizable (porcupine, with Horn and Kroening's per-key partition),
//     including operations with unknown outcome. A read of one or many keys shows a committed
//     state, no older than anything acknowledged or read before it began.
//   - Each value that a client appends to a sequence is written once, under the number that the
//     client was told, or never if it was told that, also after a lost reply (sequences.go).
//   - A member serves local reads only once it has everything that was acknowledged before it
//     started.
//   - Watchers of all keys and of ranges get every revision's events once, in order, complete and
//     with the right previous value, across crashes, checkpoint installs and reconnects to other
//     members. A new stream resumes from the last progress notification. The server cancels a
//     watcher only for a real compaction, and no event follows any cancellation.
//   - After an acknowledged renewal, a lease lasts at least its TTL, as measured by the fastest
//     allowed clock. An unrenewed lease ends soon after the faults stop, with all keys in one
//     revision. In runs with mild faults (mild.go), a lease that is renewed through a healthy
//     majority survives.
//   - All members agree on whether a membership change is valid under etcd's rules, and the caller
//     receives that outcome. Member lists and raft's voters match the history at every index,
//     checkpoints included. raft drops no change silently, and no id is reused. Learners don't
//     campaign and are promoted only when they have data. A removed member stops, and learns of its
//     removal on its next start.
//   - A member rejects a corrupt file, or falls back to an intact one. A failed checkpoint does not
//     stop a member.
//   - Once faults stop, every member catches up and every client is served.
//
// # Determinism
//
// The same seed gives the same run. All randomness comes from one main generator and one generator
// per fault. raft's own randomness (crypto/rand) is seeded through testing/cryptotest. Nothing
// depends on map order or real time. A hash over every step and message verifies this. A process
// runs one simulation at a time.
//
// A failing seed prints two commands. One replays the run. The other shrinks it to fewer members,
// clients and watchers, less time, and only the necessary faults, which it prints as a script.
//
// # Not simulated
//
//   - The goroutines of node.Node, the transport's connections and gRPC. They have their own tests,
//     and internal/test/e2e.
//   - A member that loses its disk and returns under the same id, except in scripted tests. In
//     random runs it is replaced or rejoins automatically.
//   - Writes to the log that land in the wrong place; these are simulated only for checkpoints. At
//     the log's end such a write looks like an unsynced tail, and raft can't recover from that.
//   - Jumps of the monotonic clock, which kernels don't allow. Clocks do drift and pause.
package simtest
