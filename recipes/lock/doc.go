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
//	// work while l.Context() lives; pass l.Token() to what is written outside, l.Guard() to what is written inside
//
// # How it works
//
// Each Lock puts a key NAME/LEASE-NONCE bound to the session's lease. The key with the smallest create revision holds the
// lock; each of the others watches the one before it, so a release wakes one waiter. Before Lock returns, the quorum has
// confirmed that the own key stands. etcd's own clients (etcdctl lock, the concurrency package, the v3lock service)
// order themselves the same way under NAME/, so they and this package exclude each other.
//
// A key that has to wait moves to a 5 s lease until its turn comes, so a waiter that dies, is cut
// off or loses its permission delays others by about 5 s. A waiter that comes back later rejoins the
// line at its end. An outage of the whole cluster keeps the order only if it is shorter than the
// sessions' TTL; after a longer one, [Do] joins the line again with a new session.
//
// A waiter also gets its turn while the store is full. A key stays on the session's lease if
// it is made with [WithSessionKey], if the store is full when it starts to wait, and on etcd or a
// cluster that has members of an earlier release.
//
// A user needs permission to read and write the prefix NAME/, and nothing else. Keep other keys out
// of that prefix: they block the lock. If such a key has no lease, Lock fails at once and names it.
//
// # What it promises
//
// A lock in a store of leases is a promise about the store only: a holder that is stopped for longer than its TTL wakes
// up believing that it holds. [Lock.Context] ends before the lease can, but nothing can stop a write already on its
// way. Whatever must never see two holders has to compare tokens: [Lock.Token], the create revision of the holder's key
// behind an epoch (see [WithEpoch]), rises with each holder, and a transaction with [Lock.Guard] does nothing once the
// lock has passed on.
//
// # Concurrency
//
// A Mutex may be used by any number of goroutines, and excludes them from each other also on one session. It is not
// re-entrant. A Lock's methods may be called concurrently.
//
// # Refused
//
// A Mutex never replaces a lost session: Lock and TryLock return sdk.ErrSessionLost, never success.
package lock
