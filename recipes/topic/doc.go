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
//			_ = t.ReportFailure(ctx, "billing", m, err) // for `muster ctl doctor`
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
// delivers each message at most once, unless its cursor is moved back.
// One that starts at a cursor repeats the messages that were
// handled after the cursor was last saved. If a message can no longer be delivered, the
// subscription yields a gap in its place. A cursor exists from its first subscription, and has
// missed nothing that was trimmed before then.
//
// # Moving a cursor
//
// [Topic.Skip] moves a cursor past the message that blocks it, and [Topic.Seek] to any message or to
// the end. [Topic.Trim] moves the cursors that are behind it. A running subscription follows a move
// within a second. The move is marked in the cursor's value, so no save of an earlier delivery
// undoes it.
//
// A subscription that does not name the cursor does not follow its moves. After a seek, it can save
// only messages published since, and none if it resumed a subscription that named the cursor.
// Another subscriber's save is not a move.
//
// A subscriber's failures stay in its cursor until it passes the message. After the tenth, one is
// recorded every 10 s. A process that is killed records nothing.
//
// # Retention
//
// Each message is a key, so compaction loses no messages. Publishers enforce [WithMaxCount] and
// [WithMaxBytes] in the write that publishes. The server enforces [WithMaxAge] through leases
// that are never renewed. Without a limit, all messages stay in the store's memory until
// [Topic.Trim] deletes them. A subscriber that is behind can still get a message that a limit has
// trimmed, until the store's next compaction.
//
// Publishers may have different limits. Those on count and size apply to the whole topic, but never
// trim the publication that carries them. An age applies only to that publication's messages.
//
// # Cost
//
// A subscriber needs one watch, and another for its cursor. It reads messages as keys only if it
// starts with the oldest one, follows a seek, or falls behind a compaction.
//
// A publication has up to 100 messages and takes one write, in which the store
// numbers and trims. Publishers therefore do not conflict, whatever their users and limits.
//
// The Publish calls that arrive while a Topic is writing share its next write. Each still succeeds
// or fails by itself. Calls are not combined if their contexts can select different users, through
// gRPC metadata or a token source.
//
// A member also combines the calls of competing programs that have the same endpoints, user and
// limits, so each program may open a second connection to that member.
//
// With etcd, and below feature level 6, a publication is a transaction that fails if another came
// first. Competing publishers then back off, and are much slower. Trimming other publishers'
// messages takes one more request, and may read the messages, up to the size limit.
//
// # Failures
//
//   - If the response to a Publish is lost, Publish determines the outcome, so a message is neither
//     lost nor duplicated. It returns sdk.ErrUnknownOutcome only if it cannot ask the cluster, or
//     if messages have since been both trimmed and compacted. A conditional write can also stay in
//     doubt when the store is full, when the topic does not exist yet and its quota is full, or
//     when it was the program's first and the topic has since been trimmed. So can a missing
//     message if the fence cannot be written, as when NAME/fence holds another program's value.
//   - If its context ends during a write, Publish may take 0.2 s longer to learn the outcome, or
//     1.2 s while others publish.
//   - A publisher leaves a frozen member after about 3 s. A conditional write waits for its timeout.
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
// releases its resources when the loop ends. A publisher closes its stream after a second without
// calls, so a Topic needs no closing.
package topic
