// Package counter is a distributed counter that applies each addition exactly once.
//
//	visits := counter.New(session, "visits")
//	n, err := visits.Add(ctx, 1) // no other call gets the same n
//
// # How it works
//
// The key NAME holds the value as a decimal number. An addition is a transaction that succeeds only
// if the key is unchanged since it was read. The transaction also records the addition and its
// result in a key NAME/LEASE-NONCE on the session's lease. If the response is lost, that record
// shows whether the transaction was executed, and the condition prevents a second execution.
//
// A user needs permission for the prefix NAME/ and for the key NAME.
//
// # Guarantees
//
// The value is the sum of all successful additions and of some that ended with an unknown outcome.
// Each result of Add was the counter's value at one revision, so adding 1 yields unique, increasing
// numbers.
//
// # Failures
//
// Add retries until it knows the outcome, or until ctx or the session ends. After
// sdk.ErrUnknownOutcome the addition may have been applied; after any other error it was not. While
// the key holds anything but a number and surrounding white space, Add fails and leaves it alone.
//
// # Concurrency
//
// A Counter is safe for concurrent use, and serializes its additions. When many clients add at
// once, one succeeds per round trip, so a counter is not suitable for high rates. Clients that have
// met in a conflict pause between attempts, for a few round trips for each rival. A client that
// adds in a loop can still starve a more distant one.
package counter
