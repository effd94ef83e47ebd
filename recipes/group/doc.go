// Package group tracks the members of a group of processes.
//
//	workers := group.New(client, "workers")
//	me, err := workers.Join(ctx, session, []byte("10.0.0.7:8080"))
//	if err != nil {
//		return err
//	}
//	defer me.Leave(ctx)
//
//	for view, err := range workers.Watch(ctx) { // needs no session
//		joined, left := view.Since(last)
//		…
//	}
//
// # How it works
//
// A member is a key NAME/LEASE-NONCE on its session's lease, with an arbitrary value. The key
// identifies the member, so a restarted process is a new member, and its previous incarnation
// leaves when the old lease ends.
//
// # Guarantees
//
// A [View] is the membership at one revision, in order of joining. Watch yields views in order and
// skips none, unless the history has been compacted; it then continues with the current view. All
// watchers see the same view for a revision, so they can use it to divide work consistently.
//
// # Failures
//
// A dead process remains a member until its lease ends. If a member's session is lost,
// [Membership.Context] ends before the others see it leave. Watch always ends with an error.
//
// # Concurrency
//
// All types are safe for concurrent use. Each call of Join adds a separate member, even on one
// session.
//
// To find members through DNS or to check their health, register them as a service with package
// discovery.
package group
