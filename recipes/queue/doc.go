// Package queue is a work queue with at-least-once delivery, priorities, delays and dead letters.
//
//	q := queue.New(client, "mail")
//	ids, err := q.Put(ctx, queue.Message{Value: letter})
//
//	err = queue.Work(ctx, q, 8, func(ctx context.Context, item *queue.Item) error {
//		return send(ctx, item.Value) // nil acks the item; an error retries it later
//	})
//
// [Work] is a complete worker pool. For more control, [Queue.Join] the queue with a session, and
// call [Consumer.Claim], [Item.Ack] and [Item.Nack].
//
// # What it promises
//
// At least once: an item that was put is claimed until somebody acks it; one that was acked never comes back. A claim
// belongs to its consumer's session: if that dies, the item goes to another consumer, and counts one attempt more. After
// [WithMaxAttempts] it is a dead letter, kept with the last reason until it is replayed or dropped. So do work that bears
// to be done twice, or write its result to the store in a transaction with [Item.Guard].
//
// Never early: a delayed item comes when the server's lease clock says so, whatever the clients' clocks say; within about
// two seconds after its time, and after the shortest lease the server grants (2 s by default).
//
// Order: by priority, and first in, first out. By default producers may be out of order by a second's worth of items, and
// consumers that compete take any of the first few. With [WithStrictOrder], an item whose Put returned before another's
// began is claimed before it; that costs a read a Put, and consumers are served one after another.
//
// # When something fails
//
//   - A consumer dies or is stopped: its items are claimable again once its lease has ended, at most its TTL later.
//   - A consumer dies, is stopped or loses its permission while it waits or is the keeper (see below): it delays items
//     for 5 s at most, whatever its TTL, and uses up no attempt. The exception is a consumer that dies within about two
//     seconds of its last item: items that reach it in the next 5 s count as claimed. Beyond 200 Consumers the 5 s
//     grow to at most 15 s.
//   - The keeper is of a release without [Work]: it returns an item that was offered to a dead waiter only after that
//     waiter's TTL, and applies its own [WithMaxAttempts] to expired claims. Upgrade all consumers to avoid both.
//   - The answer to a Put is lost: the history of the store tells whether it was executed, so it is neither lost nor
//     doubled. If that history is compacted already, the error is sdk.ErrUnknownOutcome; a [Message] with a DedupID can be put again
//     without harm. To stop a late copy, such a Put can leave an empty key under items/ for about an
//     hour. That key is not an item and is never delivered.
//   - The answer to a claim or an ack is lost: it is asked for until it is known.
//   - A consumer's session is lost: [Item.Context] ends before another can claim the item, and Ack returns [ErrNotHeld] if one did.
//   - Members can't be reached: Work goes on trying until its ctx ends, and Claim until its ctx or the session ends;
//     everything else returns the error.
//
// # How it works
//
// All is in keys under NAME/:
//
//	items/ID       stands until the item is acked, and has its value if that is longer than 1 KiB
//	ready/ID       it may be claimed; IDs sort in the order of service
//	held/MARK/ID   it may not until marks/MARK is gone: a consumer's claim, or a delay
//	marks/MARK     bound to the consumer's lease, or to one that ends when the delay is over
//	present/MARK   bound to a second lease of the consumer, of 5 s, as are its keys under waiting/ and keepers/
//	waiting/MARK/N a consumer waits for an item
//	dead/ID        a dead letter
//	dedup/ID       a de-duplication ID, for five minutes
//
// While items are ready, consumers claim them directly, a few places apart when they compete. A consumer that finds nothing waits
// until an item is claimed in its name. One consumer, the keeper, hands ready items to waiting consumers in batches, and returns
// the items whose marks are gone. Each transaction has conditions, so several keepers at once do no harm.
// An item for an idle consumer is only an offer until the consumer accepts it, and is withdrawn when present/MARK is gone.
//
// A Queue that makes 16 or more writes a second sends them to its member on a stream. The member commits the plain puts, acks and
// waits of one user in shared transactions, on the same keys. If there is a consumer for every ready item, it writes a new item
// directly as the claim of the consumer that began to wait last, and leaves every 33rd to the keeper for the other consumers.
// A wait is kept for that purpose for up to 50 ms before it gets a key. Strict order, agents, etcd and earlier members use no stream.
// Calls that may be for different users share neither a stream nor a transaction: those of a client
// with a token source (sdk.Config.Tokens), and those whose context has outgoing gRPC metadata.
//
// # Concurrency
//
// A Queue and a Consumer may be used by any number of goroutines: a pool of workers shares one Consumer. A Consumer has
// goroutines of its own; Close awaits them and gives back what isn't acked. The goroutines of a Queue's stream end about 5 s after
// its last write, or with the client.
package queue
