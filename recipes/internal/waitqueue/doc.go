// Package waitqueue is the queue that locks, elections and their like stand in: keys under one prefix, bound to leases, served in
// the order of their create revisions, as etcd's own lock and election clients do, which may stand in the same line.
//
// # Types
//
// A [Place] is one key in the line; [Enter] waits for the front, [EnterIfEmpty] doesn't. Config names session, prefix and
// value, and whom to wait for, where that isn't everybody ahead. Place.Rev, the key's create revision, is what fencing tokens
// are made of. [Held] is a place that was served, as recipes hand it to their users; [Words] are their names for its errors.
//
// # Invariants
//
// A Place's key is new for every acquisition (unless Config.Shared), so two goroutines on one session have two places,
// and its creation can be repeated after an error that leaves the outcome open. Nobody is at the front until a quorum
// has confirmed that the own key still stands: with the answer to its creation, or by Verify after waiting.
//
// # Concurrency
//
// A Place is used by one goroutine at a time, but Guard and Verify by any number. A
// Held is safe for concurrent use. Background goroutines watch a held key and finish a cleanup that
// an outage delayed. They end with the session, unless Config.Borrowed is set.
//
// # Failures
//
// A lost session is an error, never a place. Permission for the prefix is sufficient.
//
// A key that has to wait is parked on a 5 s lease that the waiters of a client share, and moves
// back to the session's lease before it is held. Every such move is conditional on the key's last
// change, so a delayed request cannot park a held key. The move back passes in a full store; keys are
// not parked on members without that rule. A Shared key is parked only if its session is private.
// Otherwise a server marks it, and [Sweep] deletes it when the mark expires.
//
// After a creation with an unknown outcome, a delayed copy of the request may still arrive. Leaving
// therefore sets a fence, the key NAME\x00NONCE, which makes that copy fail. The fence is deleted
// after 4 s, and is skipped if the user's grants do not cover it. For ten minutes, a copy that meets
// no fence is deleted as soon as it appears; if the client has exited, it stays until its lease ends.
// A Shared key has neither protection, because its name is reused.
package waitqueue
