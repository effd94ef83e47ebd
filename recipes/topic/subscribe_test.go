package topic_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// In each case, messages 1 ("a") and 2 ("b") have been published and their revisions compacted. A
// subscriber then starts from the position after them. The topic retains three messages.
func TestSubscriberBehindCompactionGetsMessagesAndGaps(t *testing.T) {
	for _, tc := range []struct {
		name                  string
		recreated             bool
		published             string
		aged                  bool
		byMessage, byRevision string
	}{
		{name: "nothing new"},
		{name: "nothing new, nothing kept", aged: true},
		{name: "all kept", published: "c d", byMessage: "3:c 4:d", byRevision: "3:c 4:d"},
		{name: "all just kept", published: "c de", byMessage: "3:c 4:d 5:e", byRevision: "2:--1 3:c 4:d 5:e"},
		{name: "one trimmed", published: "cd e f", byMessage: "3:-1 4:d 5:e 6:f", byRevision: "3:--1 4:d 5:e 6:f"},
		{name: "the only one aged", published: "c", aged: true, byMessage: "3:-1", byRevision: "3:--1"},
		{name: "deleted", recreated: true},
		{name: "recreated and shorter", recreated: true, published: "x", byMessage: "1:x", byRevision: "1:x"},
		{name: "recreated and as long", recreated: true, published: "x y", byMessage: "1:x 2:y", byRevision: "1:x 2:y"},
		{name: "recreated and trimmed", recreated: true, published: "wx yz", byMessage: "1:-1 2:x 3:y 4:z", byRevision: "1:--1 2:x 3:y 4:z"},
		{name: "recreated and aged", recreated: true, published: "x", aged: true, byMessage: "1:-1", byRevision: "1:--1"},
	} {
		run(t, tc.name, func(r *rig) {
			seen := r.publish("a b")
			if tc.recreated {
				r.remove("t/")
			}
			r.publish(tc.published)
			if tc.aged {
				r.remove("t/log/")
			}
			r.compact()
			for from, want := range map[topic.Start]string{topic.FromMessage(seen): tc.byMessage, topic.FromRevision(seen.Revision): tc.byRevision} {
				all := r.expect(from, want)
				for i, m := range all {
					r.expect(topic.FromMessage(m), show(all[i+1:]))
					r.equal(read(r.T, r.mine, from, i+1), show(all[:i+1]))
				}
				if len(all) > 1 && all[0].Missed != 0 {
					r.equal(all[0].Revision, all[1].Revision-1)
				}
			}
		}, topic.WithMaxCount(3))
	}
}

func TestASubscription(t *testing.T) {
	run(t, "from now has nothing older after a compaction", func(r *rig) {
		r.publish("a b")
		r.whileDisconnected(func() { r.publish("c") })
		r.expect(topic.FromNow(), "3:c")
	})
	run(t, "of an empty topic begins with the first message", func(r *rig) {
		r.At("Range t/tail", recipetest.After(recipetest.Pass, func() { r.publish("a") }))
		r.expect(topic.FromOldest(), "1:a")
	})
	run(t, "without a saved cursor begins with the oldest, and no gap", func(r *rig) {
		r.is(r.mine.Save(r.Context(), "another", r.publish("a b")), nil)
		r.expect(topic.FromCursor("c"), "2:b")
	}, topic.WithMaxCount(1))
	run(t, "reads as of one revision and continues after it", func(r *rig) {
		r.publish("a")
		r.At("Range t/log", recipetest.Before(func() { r.publish("b c") }))
		r.expect(topic.FromOldest(), "1:a 2:b 3:c")
	}, topic.WithMaxCount(1))
	run(t, "looks for a gap as of that revision", func(r *rig) {
		seen := r.publish("a")
		r.publish("b")
		r.compact()
		r.At("Range t/log", recipetest.Before(func() { r.publish("c") }))
		r.expect(topic.FromRevision(seen.Revision), "2:b 3:c")
	}, topic.WithMaxCount(2))
	run(t, "reports a gap once", func(r *rig) {
		seen := r.publish("a")
		r.publish("b")
		r.remove("t/log/")
		r.compact()
		r.whileDisconnected(func() { r.publish("c") })
		r.expect(topic.FromMessage(seen), "2:-1 3:c")
	})
	for _, aged := range []bool{false, true} {
		run(t, fmt.Sprintf("goes on within a batch after a compaction between pages, aged %t", aged), func(r *rig) {
			r.publish(strings.Repeat("a", 34))
			r.At("Range t/log", recipetest.Pass, recipetest.Before(func() {
				if aged {
					r.remove("t/log/")
				}
				r.compact()
			}))
			all, _ := r.collect(topic.FromOldest())
			r.equal(show(all[31:]), map[bool]string{false: "32:a 33:a 34:a", true: "32:a 34:-2"}[aged])
		})
	}
	run(t, "continues after a gap within an uncompacted batch", func(r *rig) {
		seen := r.publish("a")
		r.compact()
		r.publish("bc d")
		all := r.expect(topic.FromMessage(seen), "2:-1 3:c 4:d")
		r.expect(topic.FromMessage(all[0]), "3:c 4:d")
	}, topic.WithMaxCount(2))
	run(t, "follows a topic that is recreated repeatedly", func(r *rig) {
		seen := r.publish("a")
		for _, batch := range []string{"b", "cd", "e"} {
			r.remove("t/")
			r.publish(batch)
		}
		r.expect(topic.FromMessage(seen), "1:b 1:c 2:d 1:e")
	})
	run(t, "begins again with a topic that is shorter than it was", func(r *rig) {
		seen := r.publish("a")
		seen.Seq++ // move past the topic's last message, as can happen after a restore
		r.compact()
		r.expect(topic.FromMessage(seen), "0:--1 1:a")
	})
	run(t, "takes a cursor up to the store's revision", func(r *rig) {
		for ahead, want := range []error{context.Canceled, topic.ErrAhead} {
			r.At("put t/cursors/c", recipetest.LoseRequest)
			r.is(r.mine.Save(r.Context(), "c", topic.Message{Seq: 1, Revision: revision(r.T, r.store) + 1 + int64(ahead)}), nil)
			_, err := r.collect(topic.FromCursor("c"))
			r.is(err, want)
		}
		r.At("put t/cursors/c", recipetest.Deny)
		r.is(r.mine.Save(r.Context(), "c", topic.Message{}), sdk.ErrPermissionDenied)
	})
	run(t, "ends with a permission error", func(r *rig) {
		seen := r.publish("a")
		r.publish("b")
		r.compact()
		for call, from := range map[string]topic.Start{
			"t/cursors/c": topic.FromCursor("c"), "t/tail": topic.FromOldest(), "Range t/log": topic.FromOldest(),
			"Watch": topic.FromNow(), "t/log/0+1$": topic.FromRevision(seen.Revision),
		} {
			r.At(call, recipetest.Deny)
			all, err := r.collect(from)
			r.equal(show(all), "")
			r.is(err, sdk.ErrPermissionDenied)
		}
	})
	run(t, "names the key that it can't read", func(r *rig) {
		r.publish("a")
		for _, key := range []string{"t/log/x", "t/tail", "t/cursors/c"} {
			r.set(key, "?")
			if _, err := r.collect(topic.FromCursor("c")); !strings.Contains(fmt.Sprint(err), key) {
				r.Errorf("%s: %v", key, err)
			}
		}
	})
}
