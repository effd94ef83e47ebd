// Package counter is a distributed counter that applies each addition exactly once.
//
//	visits := counter.New(session, "visits")
//	n, err := visits.Add(ctx, 1) // n is the sum with this one: nobody else gets the same
//
// # How it works
//
// The sum is the key NAME, a plain number that everybody can read. An addition is a transaction on the condition that the
// number is the one that was read; beside it, in a key NAME/LEASE-NONCE that goes with the session, it notes which addition
// this was and what came out. If the answer is lost, the note tells whether it was executed, and the condition keeps a late copy
// from being so a second time.
//
// A user needs permission for the prefix NAME/ and for the key NAME, which holds the sum.
//
// # What it promises
//
// The counter is the sum of all additions that were acknowledged, and of some of those that ended with an error. Each sum that
// Add returns was the counter's value at one revision, so additions of one give unique, rising numbers.
//
// # When something fails
//
// Add repeats until it knows what happened, or ctx or the session ends. An error that is sdk.ErrUnknownOutcome leaves it open;
// any other means that nothing was added.
//
// # Concurrency
//
// A Counter may be used by any number of goroutines, which take turns. Where many clients add at once, one of them succeeds per
// round trip: it counts jobs, not packets.
package counter
