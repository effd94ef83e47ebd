// Package backup implements the runner, which copies a cluster's log and state into an archive.
//
// The runner keeps no state of its own: the archive's listing says where to continue. It has these
// parts, each of which runs in its own goroutine:
//
//   - The keeper holds the archive's lock and writes its status record. It starts a worker unless
//     another runner holds the lock and is well; see standby.go.
//   - The reviewer notices verifications made elsewhere, and an archive that was replaced.
//   - The worker's reader follows one member's log into a buffer, and chooses the timeline.
//   - The worker's uploader turns the buffer into segments.
//   - The worker's maintainer takes bases, verifies and prunes.
//
// The lock only saves work. Objects are immutable and segments may overlap, so the archive stays
// correct if several runners write it. A runner refuses the archive of an unrelated cluster
// (owner.go). Runners of copies of one cluster are the subject of fork.go.
//
// The decisions are in buffer.go, choose.go, schedule.go and health.go, and take the time as an
// argument.
package backup
