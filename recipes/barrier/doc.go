// Package barrier keeps processes waiting until something is ready, or until all of them are.
//
// A [Barrier] is up or open:
//
//	b := barrier.New(client, "migration")
//	err := b.Raise(ctx) // from now on Wait waits
//	…
//	err = b.Lower(ctx)  // everybody goes on
//
// A [Double] barrier has n processes begin together and end together:
//
//	in, err := barrier.NewDouble(session, "rehearsal", 3).Enter(ctx) // waits for three
//	if err != nil {
//		return err
//	}
//	// work; the others do, too
//	err = in.Leave(ctx) // waits until all three are done; ErrBroken: one of them was lost
//
// # How it works
//
// Barrier: the key NAME says "raised" or "lowered", so a shell can do it too; each change is tied to the last one, so a late
// copy of a request changes nothing. [Barrier.Hold] keeps it up with a key NAME/LEASE-NONCE that goes with its session. It is
// open once, at one revision, the key isn't raised and nobody holds.
//
// Double: each participant puts a key NAME/LEASE-NONCE. Any participant that sees n such keys at one revision writes the last
// admitted create revision into the key NAME, and later that all are ready to leave. No step depends on one participant staying
// alive. A latecomer waits for the next round, which begins when this one is empty.
//
// A user needs permission for the prefix NAME/ and for the key NAME, which holds the state.
//
// # What it promises
//
// Wait and Enter return nil only for what was seen in the store: never because a watch broke, a member was lost or time ran out.
// A double barrier opens only if n stood before it at once.
//
// # When something fails
//
// A participant that dies before a double barrier opens stops counting after 5 s, and the others wait for a
// replacement. A participant that dies inside, or gives up just as the barrier opens, breaks the round: the others get
// [ErrBroken] when they leave. A raised barrier survives any death. A held barrier opens when the holder's lease ends.
//
// # Concurrency
//
// All types may be used by any number of goroutines; each Hold and Enter counts for itself, also on one session.
package barrier
