// Package hub serves the stream of package internal/protocol/follow from a member's catalog.
//
// # Changes
//
// One goroutine moves the hub from snapshot to snapshot. It compares the changed services by
// pointer, encodes only the changed records, and appends one delta to the log of each affected
// topic. A subscription is a position in that log, so all followers share the encoded bytes and
// have no queues. A follower whose backlog is larger than a topic's state gets that state instead.
// One that reads nothing for budget.StallTime loses its stream.
//
// An isolated change wakes the topic's followers at once. After that, the topic waits for a time
// that grows with the number of its followers. Many followers are woken in batches, so that they do
// not delay other topics, renewals or raft.
//
// # Subscriptions
//
// Subscriptions, heartbeats, Sync requests and drains all wait for the next round. A round is one
// linearizable read, after which the hub has caught up with that read. A member without a quorum
// completes no rounds, and so confirms nothing.
//
// A subscriber whose digest is current, or occurs in the log, gets only the deltas that it lacks.
// Any other gets the complete state. The hub's goroutine builds complete states one at a time, and
// caches them briefly. Only a few streams send them at once, within the member's memory budget.
//
// The logs keep about 64 MiB of changes for up to two minutes, so a client that reconnects sooner
// usually downloads only what it missed.
//
// # Permissions
//
// Followers with equal permissions for the registry share their topics. Each frame is checked
// against the latest authorization epoch. If the caller's permissions for the registry have
// changed, the stream ends, and the client's next stream is authorized from the start.
//
// # Goroutines
//
// An idle stream has only its gRPC handler, which reads requests. A second goroutine exists while
// there is something to send. A hub without followers has no timers and ignores changes.
package hub
