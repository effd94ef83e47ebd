// Package rwlock is a fair distributed lock that can be held by many readers or by one writer.
//
//	m := rwlock.New(session, "catalog")
//	r, err := m.RLock(ctx) // shared with other readers
//	if err != nil {
//		return err
//	}
//	defer r.Unlock(ctx)
//	// read until r.Context() ends
//
//	w, err := m.Lock(ctx) // exclusive
//
// # How it works
//
// Readers put keys under NAME/read/ and writers under NAME/write/, on their sessions' leases. They
// are served in order of create revision: a writer waits for all earlier keys, and a reader for all
// earlier writers. Each watches only the nearest key that blocks it. A waiting writer blocks later
// readers, so neither side starves. A lock is granted only after a quorum has confirmed that the
// caller's key exists. The RWMutex of etcd's experimental recipes uses the same keys.
//
// # Guarantees
//
// As in package lock, the store never records a writer together with another holder, but a holder
// that is suspended for longer than its TTL may still act as one when it resumes. Use [Lock.Guard]
// for writes to the store, and send [Lock.Token] with other writes. A writer's token is greater
// than those of all earlier holders, including readers. Readers overlap, so a resource should
// compare a reader's token with the greatest writer's token but not record it.
//
// # Failures
//
// A waiter whose ctx ends leaves the queue. A holder that dies loses the lock when its lease ends.
// If a holder's session is lost, [Lock.Context] ends before its lease does. A request with an
// unknown outcome is retried and never creates a second key.
//
// # Concurrency
//
// All types are safe for concurrent use. Each call waits separately, even on one session.
//
// # Limits
//
// The lock is not reentrant: a reader that requests the write lock waits for itself. It cannot be
// upgraded, because two upgrading readers would deadlock, or downgraded; unlock and lock again
// instead. Do not use one name for this package and package lock: readers ignore a plain lock.
package rwlock
