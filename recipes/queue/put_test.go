package queue_test

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestPutResolvesUnknownOutcome(t *testing.T) {
	for name, fault := range map[string]recipetest.Fault{"answer lost": recipetest.LoseResponse, "request lost": recipetest.LoseRequest, "lease ended": recipetest.LeaseGone} {
		run(t, name, func(r *rig) {
			r.At(putting, fault, fault, recipetest.Pass)
			ids := put(r.T, r.mine, text("A"+strings.Repeat(" ", 2000)), text("b"))
			for i, item := range r.takes(r.join(r.other), 5, "A1b1") {
				r.equal(item.ID, ids[i])
			}
		})
	}
	run(t, "answer lost, and the item is done already", func(r *rig) {
		w := r.join(r.other)
		r.At(putting, recipetest.After(recipetest.LoseResponse, func() { ack(r.T, claim(r.T, w.Consumer)) }))
		put(r.T, r.mine, text("a"))
		r.ready("")
	})
	run(t, "the request arrives late", func(r *rig) {
		known := queue.Message{Value: []byte("a"), DedupID: "a"}
		put(r.T, r.other, known)
		late := make(chan func() error, 1)
		r.At(putting, recipetest.Pass, recipetest.Hold(late))
		put(r.T, r.mine, known, text("b"), text("c"))
		r.is((<-late)(), nil)
		r.ready("a0b0c0")
		for _, kv := range r.keys("q/items/") {
			if kv.Lease != 0 {
				l, err := r.store.TimeToLive(r.Context(), kv.Lease, false)
				r.equal(err == nil && l.Granted >= time.Hour, true)
			}
		}
	})
	run(t, "or reports that it cannot", func(r *rig) {
		for _, call := range []string{"LeaseGrant", putting, "Watch"} {
			r.At(putting, recipetest.LoseResponse)
			r.At(call, recipetest.Deny)
			_, err := r.mine.Put(r.Context(), text("a"))
			r.is(err, sdk.ErrUnknownOutcome)
			r.is(err, sdk.ErrPermissionDenied)
		}
		r.At(putting, recipetest.After(recipetest.LoseResponse, r.compact))
		_, err := r.mine.Put(r.Context(), text("a"))
		r.is(err, sdk.ErrUnknownOutcome)
		r.ready("a0a0a0a0")
	})
}

func TestPut(t *testing.T) {
	keyed := func(s string) queue.Message { return queue.Message{Value: []byte(s), DedupID: s} }
	run(t, "puts 30 messages or 1 MiB at once, and returns the IDs of those added", func(r *rig) {
		half, more := queue.Message{Value: make([]byte, 1<<19)}, queue.Message{Value: make([]byte, 1<<20+1)}
		for in, ms := range map[int][]queue.Message{30: make([]queue.Message, 31), 2: {half, half, text("a")}, 1: {more, {}}} {
			r.At(putting, recipetest.Pass, recipetest.Deny)
			ids, err := r.mine.Put(r.Context(), ms...)
			r.is(err, sdk.ErrPermissionDenied)
			r.equal(len(ids), in)
		}
	})
	run(t, "gives each message of a batch its own delay", func(r *rig) {
		r.join(r.other)
		pass(moment)
		after := func(s string, d time.Duration) queue.Message { return queue.Message{Value: []byte(s), Delay: d} }
		put(r.T, r.mine, after("a", 2500*time.Millisecond), after("b", 2500*time.Millisecond), after("c", 3*time.Second), after("d", 3*time.Second), after("e", 7*time.Second), text("f"))
		pass(2 * time.Second)
		r.ready("f0")
		pass(3 * time.Second)
		r.ready("a0b0c0d0f0")
		pass(3 * time.Second)
		r.ready("a0b0c0d0e0f0")
	})
	run(t, "answers each repeated message with its own ID", func(r *rig) {
		first := put(r.T, r.other, keyed("a"), keyed("b"))
		ids := put(r.T, r.mine, text("c"), keyed("d"), keyed("b"), keyed("a"), keyed("b"), keyed("d"))
		r.equal([4]string(ids[2:]), [4]string{first[1], first[0], first[1], ids[1]})
		r.ready("a0b0c0d0")
		l, err := r.store.TimeToLive(r.Context(), r.keys("q/dedup/")[0].Lease, false)
		r.equal(err == nil && l.Granted >= 300*time.Second && l.Granted <= 330*time.Second, true)
	})
	run(t, "needs room only for new messages", func(r *rig) {
		first := put(r.T, r.other, keyed("a"))
		for _, ms := range [][]queue.Message{{{}, {}, {}}, {keyed("x"), keyed("y"), keyed("z")}} {
			_, err := r.mine.Put(r.Context(), ms...)
			r.is(err, queue.ErrFull)
		}
		r.equal(put(r.T, r.mine, text("b"), keyed("c"), keyed("a"), keyed("c"))[2], first[0])
		r.ready("a0b0c0")
		r.At("get q/dedup/", recipetest.Deny)
		_, err := r.mine.Put(r.Context(), keyed("a"))
		r.is(err, sdk.ErrPermissionDenied)
	}, queue.WithMaxDepth(3))
	run(t, "loses the last free place to a faster producer", func(r *rig) {
		r.put("a")
		r.At(putting, recipetest.Before(func() { r.put("b") }))
		_, err := r.mine.Put(r.Context(), text("c"))
		r.is(err, queue.ErrFull)
	}, queue.WithMaxDepth(2))
	run(t, "keeps its order without a read, and that of others after a second", func(r *rig) {
		for _, s := range "abcdef" {
			put(r.T, r.mine, text(string(s)))
		}
		r.equal(r.Count("q/last"), 1)
		r.put("g")
		r.put("h")
		pass(time.Second)
		put(r.T, r.mine, text("i"))
		r.ready("a0b0c0d0e0f0g0h0i0")
	})
	run(t, "keeps its order when answers are lost", func(r *rig) {
		for _, s := range "abcdef" {
			r.At(putting, recipetest.LoseResponse)
			put(r.T, r.mine, text(string(s)))
		}
		r.ready("a0b0c0d0e0f0")
	})
	run(t, "keeps its order when answers overtake each other", func(r *rig) {
		r.At(putting, recipetest.After(recipetest.Pass, func() {
			for range 3 {
				put(r.T, r.mine, text("a"))
			}
		}))
		put(r.T, r.mine, text("a"))
		put(r.T, r.mine, text("b"))
		r.ready("a0a0a0a0b0")
	})
	run(t, "in strict order follows all existing items", func(r *rig) {
		put(r.T, r.mine, text("a"))
		r.put("b")
		r.put("c")
		put(r.T, r.mine, text("d"))
		r.ready("a0b0c0d0")
	}, queue.WithStrictOrder())
	run(t, "fails if a preparatory call fails", func(r *rig) {
		for i, m := range []queue.Message{{}, {Delay: 1}, keyed("a")} {
			r.At([]string{"q/last", "Lease", "Lease"}[i], recipetest.Deny)
			_, err := r.mine.Put(r.Context(), m)
			r.is(err, sdk.ErrPermissionDenied)
		}
		empty(r.T, r.other)
	})
	run(t, "stores items as other releases read them", func(r *rig) {
		near := strings.Repeat(" ", 1024)
		put(r.T, r.mine, queue.Message{Priority: 127}, text(near), queue.Message{Value: []byte(near + "x"), Priority: -128})
		for i, want := range []struct{ id, place, item string }{{"00", " ", ""}, {"7f", " " + near, ""}, {"ff", "", near + "x"}} {
			kv := r.keys("q/ready/")[i]
			r.equal(regexp.MustCompile(fmt.Sprintf(`^q/ready/%s-0{12}1-\w{10}0%d$`, want.id, i)).MatchString(kv.Key), true)
			r.equal(string(kv.Value), fmt.Sprintf(`1 0 %d ""%s`, time.Now().UnixMilli(), want.place))
			r.equal(string(r.keys("q/items/")[i].Value), want.item)
		}
	})
}
