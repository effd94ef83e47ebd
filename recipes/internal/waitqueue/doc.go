// Package waitqueue implements the wait queue of locks, elections and similar recipes. Waiters are
// keys under one prefix, attached to leases and served in order of create revision. etcd's lock and
// election clients use the same scheme and can share a queue.
//
// # Types
//
// A [Waiter] is one key in the queue. [Enter] waits until the key is first; [EnterIfEmpty] does not
// wait, and [EnterWhenEmpty] waits without a key.
// [Config] gives the session, prefix and value, and optionally which keys to wait for.
// Waiter.Rev, the key's create revision, is the basis of fencing tokens. [Held] is a waiter that
// has finished waiting; recipes wrap it for their users. An [ErrorSet] holds a recipe's errors.
//
// # Invariants
//
// Each acquisition uses a new key (unless Config.Shared is set), so two goroutines on one session
// are two waiters, and the creation can be retried after an unknown outcome. A wait succeeds only
// after a quorum has confirmed that the waiter's key still exists: in the response to the key's
// creation, or by a linearizable read after waiting.
//
// # Concurrency
//
// A Waiter is used by one goroutine at a time, except for Guard and Verify. A Held is safe for
// concurrent use. Background goroutines watch a held key and finish a cleanup that an outage
// delayed. They end with the session, unless the key is parked or Config.Borrowed is set. Such a
// cleanup goes on until the cluster answers, the client is closed or ten minutes have passed.
//
// # Failures
//
// A lost session always results in an error. A user needs permission only for the prefix.
//
// A key that has waited for a moment (see parkDelay) is parked on a 5 s lease that the waiters of a
// client share. It moves back to the session's lease before it is held. Every such move is
// conditional on the key's last change, so a delayed request cannot park a held key. Keys are
// parked only on members that allow the move back even when the store is full. A Shared key is
// parked only if no other call uses its session. Otherwise a server writes a mark, which is a
// second key on a short lease, and [SweepFor] deletes the Shared key when the mark expires.
//
// After a creation with an unknown outcome, a delayed request may still arrive. Leaving therefore
// sets a fence, the key NAME\x00NONCE, which makes that request fail. The fence is deleted after 4
// s, and is skipped if the user's grants do not cover it. For ten minutes, a key that such a
// request creates anyway is deleted as soon as it appears; if the client has exited, it stays until
// its lease ends. A Shared key has neither protection, because its name is reused.
package waitqueue
