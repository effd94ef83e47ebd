// Package election elects one leader among candidates. Each candidate has a value that observers
// can read.
//
// [Run] campaigns, calls a function while leading, and campaigns again after a loss:
//
//	err := election.Run(ctx, client, "service/primary", addr, func(ctx context.Context, l *election.Leadership) error {
//		return serve(ctx, l.Token())
//	})
//
// An [Election] is a single campaign on the caller's session:
//
//	e := election.New(session, "service/primary")
//	l, err := e.Campaign(ctx, []byte("10.0.0.7:8080")) // waits until elected
//	if err != nil {
//		return err
//	}
//	defer l.Resign(ctx)
//	// lead until l.Context() ends
//
// Observing an election needs no session:
//
//	for ev, err := range election.NewObserver(client, "service/primary").Observe(ctx) { … }
//
// # How it works
//
// Candidates form a wait queue, as in package lock: each puts a key NAME/LEASE-NONCE, and the key
// with the lowest create revision leads. etcd's clients (etcdctl elect, the concurrency package,
// v3election) can take part in the same election and see the same leader. Campaign returns only
// after a quorum has confirmed that the candidate's key exists, so a candidate whose lease expired
// while it waited is never elected.
//
// A candidate that had to wait rewrites its key when it is elected. Observers that use etcd's
// client may therefore report that leader twice, with the same key and value.
//
// In [Run], a candidate that announces itself with package discovery follows drains. While it is
// drained, it is in the election only if it is alone there. Campaign ignores drains.
//
// # Guarantees
//
// At most one candidate leads in the store. A leader that is suspended for longer than its TTL may
// still act as the leader when it resumes. Use tokens and guards to fence it off, as for locks.
//
// An Election never replaces a lost session: Campaign returns sdk.ErrSessionLost.
//
// # Concurrency
//
// All types are safe for concurrent use. Each call of Campaign is a separate candidate, even on one
// session.
package election
