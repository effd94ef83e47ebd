// Package topic is ordered publish and subscribe.
//
//	t := topic.New(client, "prices", topic.WithMaxCount(10_000))
//	_, err := t.Publish(ctx, []byte("42"))
//
//	for m, err := range t.Subscribe(ctx, topic.FromCursor("billing")) {
//		if err != nil {
//			return err
//		}
//		if m.Missed != 0 {
//			// messages up to m.Seq were trimmed before this subscriber got them: read the state anew, say
//		} else if err := handle(m.Value); err != nil {
//			return err
//		}
//		if err := t.Save(ctx, "billing", m); err != nil { // the next start goes on from here
//			return err
//		}
//	}
//
// # What it promises
//
// All subscribers see the same messages in the same order, numbered without holes. None comes twice within one
// subscription; one that begins at a stored cursor repeats what was handled and not saved. A message that can't be
// delivered any more is never left out in silence: a gap comes in its place.
//
// # How much is kept
//
// Each message is a key, so compaction of the store's history loses none. [WithMaxCount], [WithMaxBytes] and [WithMaxAge]
// bound them: the first two are carried out by whoever publishes, in the same transaction; the age by the server, by leases
// that nobody renews. Without a bound everything is kept for ever, in the store's memory.
//
// # What it costs
//
// A subscriber is one watch, and reads nothing; only one that fell behind the compaction of the store's history reads the
// messages it missed. A publication has up to 100 messages and takes one transaction. When publishers compete, one of
// them appends the publications of all, which takes little more than one transaction each. Publications of more than 30
// messages or 16 KiB retry until they win. Calls on one Topic take turns.
//
// # When something fails
//
//   - The answer to a Publish is lost: it is found out whether it was executed, so a message is neither lost nor doubled.
//   - A member or the connection is lost: a subscription goes on with another one, without gap or repetition.
//   - The store was restored or replaced: a running subscription, or one that starts with [FromMessage], yields a gap of
//     unknown size and continues in the new history. Numbers, and possibly messages, repeat after that gap. Cursors are
//     restored together with the messages; one that is ahead of the store is refused with [ErrAhead].
//
// # Concurrency
//
// A Topic may be used by any number of goroutines. A subscription runs in the goroutine that ranges over it and leaves
// nothing behind.
package topic
