// Package topic provides ordered publish and subscribe.
//
//	t := topic.New(client, "prices", topic.WithMaxCount(10_000))
//	_, err := t.Publish(ctx, []byte("42"))
//
//	err = t.Consume(ctx, "billing", func(ctx context.Context, m topic.Message) error {
//		if m.Missed != 0 {
//			return reload(ctx) // messages up to m.Seq were trimmed before delivery
//		}
//		return handle(ctx, m.Value)
//	})
//
// [Topic.Consume] is the call that most subscribers need. It keeps its position in a named cursor,
// retries a message that fails, and lets one replica of a program work at a time.
//
// [Topic.Subscribe] yields the messages from any position, and leaves the rest to its caller:
//
//	for m, err := range t.Subscribe(ctx, topic.FromCursor("billing")) {
//		if err != nil {
//			return err
//		}
//		if m.Missed != 0 {
//			// Messages up to m.Seq were trimmed before delivery. Reload the state.
//		} else if err := handle(ctx, m.Value); err != nil {
//			return err
//		}
//		if err := t.Save(ctx, "billing", m); err != nil { // the next run resumes here
//			return err
//		}
//	}
//
// # Guarantees
//
// All subscribers see the same messages in the same order, numbered consecutively. A subscription
// delivers each message at most once. One that starts at a cursor repeats the messages that were
// handled after the cursor was last saved. If a message can no longer be delivered, the
// subscription yields a gap in its place. A cursor exists from its first subscription, and has
// missed nothing that was trimmed before then.
//
// # Retention
//
// Each message is a key, so compaction loses no messages. Publishers enforce [WithMaxCount] and
// [WithMaxBytes] in the transaction that publishes. The server enforces [WithMaxAge] through leases
// that are never renewed. Without a limit, all messages stay in the store's memory until
// [Topic.Trim] deletes them. A subscriber that is behind can still get a trimmed message until the
// store's next compaction.
//
// Publishers may have different limits. Those on count and size apply to the whole topic, but never
// trim the publication that carries them. An age applies only to that publication's messages.
//
// # Cost
//
// A subscriber needs one watch. It reads keys only if it starts with the oldest message or falls
// behind a compaction. A publication has up to 100 messages and takes one transaction. When
// publishers compete, a member appends the publications of many in one transaction, provided that
// at least four fifths of them have the same user and limits. For the others, one of the publishers
// does that, which is slower. A member combines publications of up to 256 KiB, and a publisher those
// of up to 30 messages and 16 KiB. A larger one is retried until it succeeds.
//
// A member leaves up to two small keys for each competing publisher, for ten seconds. They count
// against a prefix quota, and a publisher that reaches the quota deletes them.
//
// The Publish calls that arrive while a Topic is writing share its next transaction. Each still
// succeeds or fails by itself. Calls are not combined if their contexts can select different users,
// through gRPC metadata or a token source.
//
// Trimming other publishers' messages takes one more request. If those publishers have
// other limits, it may also read the messages, up to the size limit.
//
// # Failures
//
//   - If the response to a Publish is lost, Publish determines the outcome, so a message is neither
//     lost nor duplicated.
//   - If the member that combines publications stops responding, competing publishers stall for
//     about 0.4 s, or for the time of a dozen writes if that is longer, and then continue without
//     it. Those whose own connection goes to that member also wait for their client to fail over.
//   - If a member or the connection is lost, a subscription continues on another member without
//     gaps or duplicates. Subscribe, Save and Consume wait through an outage.
//   - If the topic is deleted, its numbers start again at 1. If `muster ctl undo` brings it back,
//     they continue after the highest one, and subscribers receive the restored messages again.
//   - If the store is restored or replaced, a running subscription yields a gap of unknown size and
//     continues in the new store. So does one that starts with [FromMessage]. Sequence numbers, and
//     possibly messages, repeat after that gap. Cursors are restored together with the messages;
//     one that is ahead of the store fails with [ErrAhead].
//
// # Concurrency
//
// A Topic is safe for concurrent use. A subscription runs in the goroutine that ranges over it and
// releases its resources when the loop ends.
package topic
