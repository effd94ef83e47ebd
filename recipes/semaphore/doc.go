// Package semaphore lets a bounded number of permits be out at once, in a whole cluster.
//
//	s := semaphore.New(session, "restarts", 2) // at most two at a time
//	p, err := s.Acquire(ctx, 1)
//	if err != nil {
//		return err
//	}
//	defer p.Release(ctx)
//	// work while p.Context() lives
//
// # How it works
//
// A client puts a key NAME/LEASE-NONCE with the number of permits that it wants, bound to its session's lease. In order of create
// revision, keys hold their permits while the sum stays within the limit, and the rest wait. The stored keys alone therefore
// decide the holders. The first client stores the limit in the key NAME, as a plain number. Only the first waiter watches for
// releases; each other waiter watches its predecessor.
//
// A user needs permission for the prefix NAME/ and for the key NAME, which holds the limit. The
// prefix alone is not enough, because all clients must obey the same limit.
//
// # What it promises
//
// Never more permits than the limit are out in the store, in order of arrival: a request for many is not overtaken by small
// ones. As with locks, a holder that is stopped for longer than its TTL wakes up believing that it holds, so write to the
// store under [Permit.Guard]. Holders overlap, so a greater token does not mean that an earlier one has ended; where a
// resource outside can serve one client only, give it a lock.
//
// # When something fails
//
// A holder that dies gives its permits back when its lease ends; a waiter that dies or is cut off leaves the line after 5 s. A
// holder whose session is lost is told by [Permit.Context] before its permits are given to others. A waiter whose ctx ends
// leaves the line.
//
// # The limit
//
// Clients that name another limit than the stored one get [ErrLimit]; with 0 they take what is stored. To change it, put the
// key: `muster ctl put restarts 3`. A greater one is in force at once, for waiters too; under a smaller one nobody gets a permit
// until enough have come back.
//
// # Concurrency
//
// All types may be used by any number of goroutines; each Acquire stands in line for itself, also on one session.
package semaphore
