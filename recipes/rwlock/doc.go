// Package rwlock is a fair distributed lock that many may hold to read, or one to write.
//
//	m := rwlock.New(session, "catalog")
//	r, err := m.RLock(ctx) // together with other readers
//	if err != nil {
//		return err
//	}
//	defer r.Unlock(ctx)
//	// read while r.Context() lives
//
//	w, err := m.Lock(ctx) // alone
//
// # How it works
//
// Readers put keys under NAME/read/, writers under NAME/write/, bound to their sessions' leases, and are served in the order
// of create revisions: a writer waits for everybody before it, a reader for the writers before it. Each watches one key, the
// nearest that it waits for. So a writer that waits holds up the readers that come after it, and nobody starves. Before a lock
// is given out, the quorum has confirmed that the own key stands. The RWMutex of etcd's experimental recipes stands in the
// same line.
//
// # What it promises
//
// What package lock does: the store never has a writer beside others at the front, but a holder that is stopped for longer
// than its TTL wakes up believing that it holds. Write to the store under [Lock.Guard]; send [Lock.Token] with what is
// written elsewhere. A writer's token is greater than those of all who held the lock before, readers included.
// Readers overlap, so a reader's token only proves that no writer came after it: compare it with the greatest that a writer
// sent, and don't remember it.
//
// # When something fails
//
// A waiter whose ctx ends leaves the line. A holder that dies is out of it when its lease ends. A holder whose session is
// lost is told by [Lock.Context] before that. A lock whose outcome is in doubt is asked for again and not twice.
//
// # Concurrency
//
// All types may be used by any number of goroutines; each call stands in line for itself, also on one session.
//
// # Refused
//
// It is not re-entrant: a reader that asks for the write lock waits for itself. There is no upgrade for the same reason (two
// readers that want one would wait for each other), and no downgrade: unlock, and lock again. A name is for one recipe:
// readers don't see a plain lock of the same name.
package rwlock
