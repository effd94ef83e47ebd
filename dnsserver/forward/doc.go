// Package forward, which may change in any release, sends DNS queries to upstream resolvers and
// caches their replies.
//
// A [Forwarder] tries its upstreams in turn, starting with the one that answered last. It uses UDP,
// and retries over TCP if the reply is truncated. A [Reply] is cached in wire format and copied to
// later clients with its TTLs reduced by its age.
//
// # Concurrency
//
// A Forwarder is safe for concurrent use. Known never blocks. Go starts a goroutine per question,
// up to a limit, and identical questions share one exchange. Close cancels the exchanges in flight
// and waits for them.
//
// # Invariants
//
//   - An answer is cached for its TTL, at most one hour; a negative answer for at most 30 seconds;
//     a failure for 5 seconds.
//   - While no upstream responds, expired answers are served for up to a day (RFC 8767), after a
//     delay of at most 1.8 seconds. Expired negative answers are never served, because they would
//     hide new names.
//   - Messages that do not match the question are ignored, and the wait continues (RFC 5452).
//
// # Special names
//
// Names under localhost, invalid and onion (RFC 6761, RFC 7686) are answered locally and never
// forwarded. The caller decides which clients may use forwarding.
package forward
