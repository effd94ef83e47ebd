// Package budget bounds the memory and work that a process spends on its clients, and divides them
// fairly among accounts. A process has one [Budget] for all its listeners. An account is a user or,
// without authentication, an address; see [Account]. Messages up to [Small] bypass the budget.
//
// # Bytes
//
// A [Hold] counts the bytes of one request, stream or connection. Acquire waits for free memory
// before the bytes are allocated, and Charge counts bytes that already exist. Acquire succeeds
// while the budget is not full, so a sole account may use all of it. An account that uses less than
// an equal share may exceed the limit of a full budget by a quarter, and so does not wait for the
// others. A caller that has waited for [MaxWait] gets [ErrExhausted], unless its queue is
// advancing.
//
// While the budget is full, it aborts Holds whose clients make no progress, starting with the
// account that uses the most memory.
//
// A stalled transfer is normally aborted after 8 s, or after 30 s while the account's other
// transfers complete and no other account waits. This falls to 2 s if another account needs its
// share or twice the budget is in use. If more than 32 clients compete, it falls to between 0.5 and
// 2 s, except for an account within its share while another holds over three quarters of the
// budget. A transfer that makes progress is interrupted only if its account has several that keep
// another account waiting.
//
// Requests that are being read have a separate budget, [Budget.Inbound], so that they cannot use up
// the memory that their responses need.
//
// # Work
//
// A [Gate] bounds how many large responses are built at once:
//
//	leave, err := gate.Enter(ctx, account) // waits for a slot and for free memory
//	if err != nil {
//		return err
//	}
//	response := build()
//	hold := b.Open(account, closeConnection)
//	defer hold.Close()
//	hold.Charge(len(response))
//	leave()        // before anything that waits for a client or an event
//	send(response) // calls hold.Progress as the client reads
//
// On a member, searches, listings and gRPC calls that examine more than 1,024 keys take turns by
// account, and leave one core free for small requests.
//
// # Streams and watchers
//
// So that one user cannot shut out another at a member, users with less than an equal share may
// exceed the pool for streams by a quarter, and users with fewer than 16,384 watchers may still add
// more. At an etcd endpoint, users with fewer than 1,024 watchers may exceed both of its totals of
// watchers by a quarter.
//
// # HTTP
//
// [Budget.Serve] does all of this for an HTTP handler, and adds progress deadlines.
//
// A nil Budget, Gate or Hold imposes no limit.
package budget
