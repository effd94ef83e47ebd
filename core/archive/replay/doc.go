// Package replay, which may change in any release, rebuilds a cluster's past states from an
// archive.
//
// A replay loads a base and applies the log entries that follow it, with the code that members use.
// [Restore] stops at a moment, [Verify] replays everything, and [Log] reports each change on the
// way. All of them compare the state with the hashes that leaders have logged. [RepeatRevocations]
// carries the revocations that follow a moment back into its state.
//
// A replay holds the state, the current base while it is loaded, and a bounded number of segments
// in memory. It writes no plaintext to disk.
package replay
