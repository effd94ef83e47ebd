// Package rollout publishes a key's value to its readers in stages, by the protocol in
// docs/reference/config-protocol.md.
//
// [Follow] is a reader. [Publish] and [Abort] drive a rollout, and [Read] describes it.
// Their decisions are made without I/O, by [configrecord.Selector] and by the planner. A rollout's
// progress is stored in its offer, so any number of publishers may drive it or die.
//
// # Stages
//
// Quoted names are fields of the offer or of a report. The publisher takes these steps:
//
//  1. Raise "ask" to cover the next stage: one reader at first, and then a quarter, in the order of
//     ranks. A stage ends before the second process of a "program" that has no admitted reader.
//     Wait until each asked reader has answered or left, so that one that is already dead is not
//     admitted.
//  2. Check health. Raise "admit" to "ask", and wait for the answers and then for the pause.
//  3. Repeat. When step 1 finds no further reader, check health again, and write the key and delete
//     the offer in one transaction.
//
// If an instance is watched and readers have joined by the end of the stages, one last pause
// follows. It admits them together, and later ones as they join, without restarting. They must
// answer and may refuse, but are free to exit or crash.
// The offer then has a "scope" whose "programs" is empty, and they count in both "admitted" and
// "scope.bystanders".
//
// The commit fails if the key, the offer or a report was written since the publisher's last read,
// or if one of the first 100 readers has left since then. A transaction cannot compare many more
// keys, so a later reader that leaves in that instant is only reported.
//
// If an admitted reader refuses or leaves, the publisher sets "failure", lowers "admit" by a
// quarter at a time, and deletes the offer. It waits up to 30 s for each stage, and names the
// readers that it did not see return.
//
// # Normal exits
//
// With --allow-exits, the publisher sets "exits", and counts final reports there. A final report
// that expires before the publisher has seen it counts as a crash. "exits.untried" lists the
// programs of which no reader has stayed for a pause. A program that has no readers at some time
// before its turn moves to "exits.ended". It moves back if it has readers throughout a pause (at
// least 10 s), and the publisher waits 10 s for its first return before it commits.
//
// If an untried program's reader exits, or its readers have all been replaced before its turn, the
// publisher raises "ask" to its newest process that joined during the rollout. Once that has
// answered, it adds the rank to "successors", lowers "ask" again, and begins a new pause.
package rollout
