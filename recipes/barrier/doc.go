// Package barrier blocks processes until a condition is met or until all of them have arrived.
//
// A [Barrier] is either closed or open:
//
//	b := barrier.New(client, "migration")
//	err := b.Raise(ctx) // Wait now blocks
//	…
//	err = b.Lower(ctx)  // all waiters continue
//
// A [Double] barrier makes n processes start together and finish together:
//
//	in, err := barrier.NewDouble(session, "rehearsal", 3).Enter(ctx) // waits for three
//	if err != nil {
//		return err
//	}
//	// do the work
//	err = in.Leave(ctx) // waits for all three; ErrBroken if one was lost
//
// # How it works
//
// A Barrier stores "raised" or "lowered" in the key NAME, which a shell script can also write. Each
// change is conditional on the previous one, so a delayed request has no effect. [Barrier.Hold]
// adds a key NAME/LEASE-NONCE on the session's lease. The barrier is open when, at one revision, it
// is not raised and has no such key.
//
// In a Double, each participant puts a key NAME/LEASE-NONCE. When the first waiter sees n such
// keys at one revision, it opens the barrier: it writes the create revision of the nth key into the
// key NAME. If that waiter dies, the next one takes over. Later, any participant can record there
// that all are ready to leave. A late participant waits for the next round, which begins when the
// current one is empty.
//
// A user needs permission for the prefix NAME/ and for the key NAME, which holds the state.
//
// # Guarantees
//
// Wait and Enter succeed only after they have seen the required state in the store, never because
// of a broken watch, a lost member or a timeout. A double barrier opens only if n participants were
// waiting at the same time, and all expect the same n.
//
// # Failures
//
// If a participant dies before a double barrier opens, the others wait for a replacement. It is
// dropped after 5 s, or after its TTL if it had only just begun to wait, as in package lock. A
// participant that dies inside, or gives up just as the barrier opens, breaks the round: the others
// get [ErrBroken] when they leave. A raised barrier stays raised if its owner dies. A held barrier
// opens when the holder's lease ends.
//
// # Concurrency
//
// All types are safe for concurrent use. Each call of Hold or Enter counts separately, even on one
// session.
package barrier
