// Package semaphore is a fair distributed counting semaphore.
//
//	s := semaphore.New(session, "restarts", 2) // at most two at a time
//	p, err := s.Acquire(ctx, 1)
//	if err != nil {
//		return err
//	}
//	defer p.Release(ctx)
//	// work until p.Context() ends
//
// # How it works
//
// A client puts a key NAME/LEASE-NONCE on its session's lease, with the number of permits that it
// wants. In order of create revision, keys hold their permits while the sum stays within the limit,
// and the rest wait. The stored keys alone therefore decide the holders. The first client stores
// the limit in the key NAME, as a decimal number. Only the first waiter watches for releases; each
// other waiter watches its predecessor.
//
// A user needs permission for the prefix NAME/ and for the key NAME, which holds the limit. The
// prefix alone is not enough, because all clients must obey the same limit.
//
// # Guarantees
//
// The store never grants more permits than the limit. Requests are served in order of arrival, so
// small requests do not overtake a large one. As with locks, a holder that is suspended for longer
// than its TTL may still act as one when it resumes, so use [Permit.Guard] for writes to the store.
// Holders overlap, so a greater token does not mean that an earlier holder has finished. Use a lock
// for an external resource that can serve only one client.
//
// # Failures
//
// The permits of a dead holder are released when its lease ends. A waiter that dies or is cut off
// leaves the queue after 5 s, and one whose ctx ends leaves at once. If a holder's session is lost,
// [Permit.Context] ends before its permits are granted to others.
//
// # The limit
//
// A client whose limit differs from the stored one gets [ErrLimit]. A limit of 0 accepts the stored
// one. To change the limit, write the key: `muster ctl put restarts 3`. A higher limit applies at
// once, including to waiters. After a decrease, no permit is granted until enough have been
// released.
//
// # Concurrency
//
// All types are safe for concurrent use. Each call of Acquire waits separately, even on one
// session.
package semaphore
