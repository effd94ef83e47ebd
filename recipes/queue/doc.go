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
// An operator can list every item with [Queue.Items], delete one with [Queue.Cancel], end its delay
// with [Queue.Expedite], and stop all deliveries with [Queue.Pause]. A handler that returns a
// [Permanent] error makes its item a dead letter at once.
//
// # Guarantees
//
// An item is delivered until it is acked or canceled, and never afterwards. A claim belongs to its
// consumer's session. If the session ends, the attempt is counted and the item goes to another
// consumer. After [WithMaxAttempts] attempts, the item becomes a dead letter, which is kept with its
// last failure reason until it is replayed or dropped. Make the work idempotent, or write its result
// to the store in a transaction with [Item.Guard].
//
// No item is claimed between the return of Pause and the call of [Queue.Unpause], although one that
// was claimed just before may still be on its way to its worker.
//
// A delayed item is never delivered early. Delays use the server's lease clock, not the clients'
// clocks. The item becomes ready within about two seconds after it is due, and no sooner than the
// server's minimum lease TTL (2 s by default). A change of the cluster's leader adds the time
// without a leader, and the time since the delay was last recorded. That happens every 2 s, but at
// most 500 times for one delay and about 100 times a second in all, and at least every 5 minutes.
//
// Items are delivered by priority, and then first in, first out. By default, items of different
// producers may be reordered by up to a second, and competing consumers take any of the first few.
// With [WithStrictOrder], if one Put returns before another of the same priority begins, its item
// is claimed first. That costs one read per Put, and consumers are served one at a time.
//
// # Failures
//
//   - If a consumer dies or is suspended, its items can be claimed again when its lease expires.
//   - An item that kills its process costs the other items there an attempt too. To separate them,
//     an item that loses a second session, or one after two other failures, returns at random 2 to
//     7 s after a consumer finds it. That range doubles with each further loss in a row, up to 5
//     minutes. The item returns at once with [WithStrictOrder]. Work that takes several minutes can
//     still overlap.
//   - A waiting consumer or the dispatcher (see below) may die, be suspended or lose its
//     permission. It then delays items for at most 5 s, whatever its TTL, and uses up no attempt.
//     The exception is a consumer that dies within about two seconds of its last item: items that
//     reach it in the next 5 s count as claimed. With more than 200 Consumers, these 5 s grow to at
//     most 15 s.
//   - If the response to a Put is lost, Put finds the outcome in the store's history, so the item
//     is neither lost nor duplicated. If that history is compacted, the error is
//     sdk.ErrUnknownOutcome; a [Message] with a DedupID can safely be put again. To stop a delayed
//     request, such a Put can leave an empty key under items/ for about an hour. That key is never
//     delivered.
//   - If the response to a claim or an ack is lost, the consumer retries until it knows the
//     outcome.
//   - If a consumer's session is lost, [Item.Context] ends before another consumer can claim the
//     item, and Ack returns [ErrNotHeld] if one did.
//   - If the queue's keys are deleted, Claim returns [ErrRemoved], and Work joins again.
//   - If the store is full, Put fails, but consumers can still drain the queue. Their writes add
//     history, so a long backlog needs compactions, which the retention "auto" makes in time.
//   - During an outage, Work retries until its ctx ends, and Claim until its ctx or the session
//     ends. Other calls return the error.
//
// # How it works
//
// All state is stored under NAME/:
//
//	items/ID         exists until the item is acked; holds values longer than 1 KiB
//	ready/ID         an item that can be claimed; IDs sort in delivery order
//	held/MARKER/ID   a claimed or delayed item, held until marks/MARKER is deleted
//	marks/MARKER     a lease marker, on a consumer's lease or on one that ends with a delay
//	marks/paused     exists while the queue is paused
//	marks/withdrawn/ counts the items that were canceled or expedited, for each running delay
//	present/MARKER   on the consumer's second, 5 s lease, like its keys under waiting/ and keepers/
//	waiting/MARKER/N a wait slot: the consumer is waiting for an item
//	dead/ID          a dead letter
//	dedup/ID         a deduplication ID, kept for five minutes
//
// While items are ready, consumers claim them directly, at slightly different positions if they
// compete. A consumer that finds none waits until an item is assigned to it. One elected consumer,
// the dispatcher, assigns ready items to waiting consumers in batches, and requeues items whose
// lease marker was deleted. Each transaction is conditional, so concurrent dispatchers are
// harmless. An item for an idle consumer is only an offer until the consumer accepts it, and is
// withdrawn when present/MARKER is deleted.
//
// Every transaction that claims, offers or accepts an item, or writes a wait slot, has the condition
// that marks/paused does not exist. A consumer that fails on it watches that key instead of waiting
// at a slot.
//
// A queue may have no dispatcher, so Join and TryClaim also requeue items. To find the due ones
// among many delayed items, they compare counts of items and markers, and read keys only where the
// counts differ. Items are requeued, replayed and dropped in batches of up to 100.
//
// A Queue that makes 16 or more writes per second sends them to its member on a stream. The member
// combines one user's simple puts, acks and waits into shared transactions, using the keys above.
// If there is a consumer for every ready item, the member stores a new item as already claimed by
// the most recent waiter. It leaves every 33rd item to the dispatcher, so that other consumers get
// work too. To pair items with waiters, the member keeps a wait in memory for up to 50 ms before
// writing its key. No stream is used with strict order or etcd. Calls that may be for different
// users share neither a stream nor a transaction: those of a client with a token source
// (sdk.Config.Tokens), and those whose context has outgoing gRPC metadata.
//
// # Concurrency
//
// A Queue and a Consumer are safe for concurrent use; a pool of workers should share one Consumer.
// Close waits for a Consumer's background goroutines and releases unacked items. The goroutines of
// a Queue's stream end about 5 s after its last write, or when the client is closed.
package queue
