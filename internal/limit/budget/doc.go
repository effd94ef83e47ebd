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
// # HTTP
//
// [Budget.Serve] does all of this for an HTTP handler, and adds progress deadlines.
//
// A nil Budget, Gate or Hold imposes no limit.
package budget
