// Package group tracks the members of a group of processes.
//
//	workers := group.New(client, "workers")
//	me, err := workers.Join(ctx, session, []byte("10.0.0.7:8080"))
//	if err != nil {
//		return err
//	}
//	defer me.Leave(ctx)
//
//	for view, err := range workers.Watch(ctx) { // everybody may look, without a session
//		joined, left := view.Since(last)
//		…
//	}
//
// # How it works
//
// A member is a key NAME/LEASE-NONCE bound to its session's lease, with a value of its choice. Members are told apart by
// these keys, so a process that starts again is a new member, and its old self leaves when the lease ends.
//
// # What it promises
//
// A [View] is the membership as the store had it at one revision; those that Watch yields rise and none is skipped unless
// history was compacted meanwhile: then the next is the present one. Two watchers see the same views, so the revision names one, and
// every watcher that sorts work by view agrees with the others that have the same. Members are in order of joining.
//
// # When something fails
//
// A dead process is a member until its lease ends. A member whose session is lost is told by [Membership.Context] before the others see
// it leave. Watch ends with an error, never silently.
//
// # Concurrency
//
// All types may be used by any number of goroutines; each Join is a member of its own, also on one session.
//
// Where members are to be found by name, over DNS or with health checks, register them as a service (package discovery).
package group
