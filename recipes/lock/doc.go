// Package lock is a fair distributed mutex.
//
// [Do] runs a function under a lock and manages the session:
//
//	err := lock.Do(ctx, client, "jobs/nightly", func(ctx context.Context, l *lock.Lock) error {
//		return backup(ctx, l.Token())
//	})
//
// A [Mutex] uses the caller's session, and takes one write to lock and one to unlock:
//
//	m := lock.NewMutex(session, "jobs/nightly")
//	l, err := m.Lock(ctx)
//	if err != nil {
//		return err
//	}
//	defer l.Unlock(ctx)
//	// Work until l.Context() ends. Use l.Guard() for writes to the store, and l.Token() for others.
//
// # How it works
//
// Each call of Lock puts a key NAME/LEASE-NONCE on the session's lease. The key with the lowest
// create revision holds the lock. Each waiter watches its predecessor, so a release wakes one
// waiter. Lock returns only after a quorum has confirmed that the caller's key exists. etcd's
// clients (etcdctl lock, the concurrency package, the v3lock service) order their keys under NAME/
// in the same way, so they can share a lock with this package. If the name ends in a slash, the key
// is under NAME//, where etcd's clients look for it, and still waits for every key under NAME/.
//
// A waiting key moves to a 5 s lease until its turn comes, so a waiter that dies, is cut off or
// loses its permission delays others by about 5 s. Before the move, it delays them by its session's
// TTL. The key moves after 20 ms, or after 900 ms if the TTL is at most 10 s; at most 30 s if the
// client has got the lock after a short wait within the last 2 s. A waiter that comes back later
// rejoins the queue at its end. An outage of the whole cluster keeps the order only if it is shorter
// than the sessions' TTL; after a longer one, [Do] joins the queue again with a new session.
//
// A waiter also gets its turn while the store is full. In three cases a waiting key stays on the
// session's lease instead of moving: with [WithSessionKey], if the store is full when the wait
// begins, and if the cluster is etcd.
//
// A user needs permission to read and write the prefix NAME/, and nothing else. Keep other keys out
// of that prefix: they block the lock. If such a key has no lease, Lock fails at once and names it.
//
// # Guarantees
//
// The store never records two holders. However, a holder that is suspended for longer than its TTL
// may still act as the holder when it resumes. [Lock.Context] ends before the lease can expire, but
// it cannot stop a write that is already in flight. A resource that must never see two holders has
// to compare fencing tokens: [Lock.Token] increases with each holder (see also [WithEpoch]). Within
// the store, a transaction with [Lock.Guard] fails once the lock has been lost.
//
// A Mutex never replaces a lost session: Lock and TryLock return sdk.ErrSessionLost.
//
// # Concurrency
//
// A Mutex and a Lock are safe for concurrent use. Goroutines exclude each other even on one
// session. The lock is not reentrant.
package lock
