package queue_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/client/hold"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// putLater adds one item for each letter. They share a delay of an hour, and each writes its marker.
func (r *rig) putLater(letters string) (ids []string) {
	for _, c := range letters {
		ids = append(ids, put(r.T, r.other, queue.Message{Value: []byte{byte(c)}, Delay: time.Hour + moment})...)
	}
	return ids
}

// cancels calls Cancel, and checks the states that it reports.
func (r *rig) cancels(ids []string, want string, wantErr error) {
	r.Helper()
	found, err := r.mine.Cancel(r.Context(), ids...)
	r.is(err, wantErr)
	var got []string
	for _, id := range ids {
		got = append(got, cmp.Or(string(found[id]), "-"))
	}
	r.equal(strings.Join(got, " "), want)
}

// inEveryState adds the items "cxoRd", which are claimed, dead, abandoned, ready and delayed. The
// queue has no dispatcher.
func (r *rig) inEveryState() []string {
	r.stallDispatcher()
	w, gone := r.join(r.other), r.join(r.other)
	ids := r.put("cxoR")
	r.is(r.takes(w, 2, "c1x1")[1].Fail(r.Context(), "!"), nil)
	r.takes(gone, 1, "o1")
	r.revoke(gone)
	return append(ids, r.putLater("d")...)
}

// steered uses each of an operator's calls on a real server.
func steered(t *testing.T, c *sdk.Client) {
	ctx, q := t.Context(), queue.New(c, "steered")
	later := queue.Message{Delay: time.Hour}
	ids := put(t, q, later, later, later)
	must.Do(t, q.Pause(ctx, "ann", ""))
	must.Get(q.Cancel(ctx, ids[0]))
	must.Get(q.Expedite(ctx, ids[1]))

	w := join(t, q, recipetest.Session(t, c))
	must.Do(t, same("claims during the pause", len(must.Get(w.TryClaim(ctx, 1))), 0))
	must.Get(q.Unpause(ctx))
	must.Do(t, claim(t, w).Fail(ctx, "never"))

	var got string
	for e, err := range q.Items(ctx, "") {
		got += fmt.Sprintln(must.Get(e, err).ID, e.State, time.Until(e.Due) > time.Minute)
	}
	must.Do(t, same("the items", got, ids[1]+" dead false\n"+ids[2]+" delayed true\n"))
}

func TestOnlyAClaimedItemCannotBeCanceled(t *testing.T) {
	run(t, "and the others leave no key", func(r *rig) {
		ids := r.inEveryState()
		r.cancels(append(ids, ids[1], "", "7f-0000000000000-000000000000"),
			"claimed dead ready ready delayed dead - -", queue.ErrClaimed)
		r.cancels(ids[1:], "- - - -", nil)
		r.cancels(nil, "", nil)
		r.equal(len(r.keys("q/items/"))+len(r.keys("q/held/")), 2)
		r.equal(len(r.keys("q/ready/"))+len(r.keys("q/dead/"))+len(r.keys("q/marks/time/")), 0)
	})
	run(t, "even if the claim comes at the last moment", func(r *rig) {
		w, ids := r.join(r.other), r.put("a")
		r.At(writing, recipetest.Before(func() { r.takes(w, 1, "a1") }))
		r.cancels(ids, "claimed", queue.ErrClaimed)
	})
	run(t, "whereas one whose delay ends can", func(r *rig) {
		r.join(r.other)
		ids := r.putLater("ab")
		r.At(writing, recipetest.Before(func() {
			lease := r.keys("q/marks/time/")[0].Lease
			r.is(r.store.Revoke(r.Context(), lease), nil)
			pass(moment)
		}))
		r.cancels(ids[:1], "ready", nil)
		r.ready("b0")
	})
}

func TestCancelKnowsItsOutcomeAfterAFault(t *testing.T) {
	run(t, "a lost response", func(r *rig) {
		ids := append(r.put("a"), r.putLater("bc")...)
		for i, state := range []string{"ready", "delayed", "delayed"} {
			r.At(writing, recipetest.LoseResponse)
			r.cancels(ids[i:i+1], state, nil)
		}
		r.equal(len(r.keys("q/")), 0)
	})
	run(t, "a lost response for several items", func(r *rig) {
		ids := append(r.put("ab"), r.putLater("cd")...)
		r.At(writing, recipetest.LoseResponse)
		r.cancels(ids, "ready ready delayed delayed", nil)
		r.equal(len(r.keys("q/")), 0)
	})
	run(t, "a lost request, while the item runs", func(r *rig) {
		w, ids := r.join(r.other), r.put("a")
		r.At(writing, recipetest.After(recipetest.LoseRequest, func() {
			r.is(r.takes(w, 1, "a1")[0].Ack(r.Context()), nil)
		}))
		r.cancels(ids, "-", nil)
	})
	run(t, "or says that it does not", func(r *rig) {
		ids := r.put("a")
		r.At(writing, recipetest.After(recipetest.LoseResponse, r.compact))
		r.cancels(ids, "-", sdk.ErrUnknownOutcome)
	})
}

func TestExpediteChangesOnlyDelayedItems(t *testing.T) {
	run(t, "and keeps their attempts", func(r *rig) {
		ctx, ids := r.Context(), r.inEveryState()
		item := r.takes(r.join(r.other), 1, "o2")[0]
		r.is(item.Nack(ctx, time.Minute, "?"), nil)

		r.At(writing, recipetest.LoseResponse)
		found := must.Get(r.mine.Expedite(ctx, ids...))
		r.equal(fmt.Sprint(found[ids[0]], found[ids[1]], found[ids[2]], found[ids[4]]), "claimeddeaddelayeddelayed")
		r.ready("o2?R0d0")
	})
}

func TestExpediteSkipsAnUnreadableItem(t *testing.T) {
	run(t, "and names it", func(r *rig) {
		ids := r.putLater("abc")
		for _, kv := range r.keys("q/held/") {
			if strings.HasSuffix(kv.Key, ids[1]) {
				r.set(kv.Key, "?")
			}
		}

		found, err := r.mine.Expedite(r.Context(), ids...)
		r.equal(len(found), 2)
		r.equal(strings.Contains(fmt.Sprint(err), ids[1]), true)
		r.ready("a0c0")
	})
}

func TestAWithdrawnItemHidesNoDueOne(t *testing.T) {
	for _, letters := range []string{"a", "ab", "abc"} {
		for name, withdraw := range map[string]func(*rig, string){
			"canceled": func(r *rig, id string) { r.cancels([]string{id}, "delayed", nil) },
			"expedited and canceled": func(r *rig, id string) {
				must.Get(r.mine.Expedite(r.Context(), id))
				r.cancels([]string{id}, "ready", nil)
			},
		} {
			run(t, fmt.Sprintf("one of %d %s", len(letters), name), func(r *rig) {
				r.delay(200, 1)
				withdraw(r, r.putLater(letters)[0])

				// The due item is next to the withdrawn one, so that they are counted together.
				name := fmt.Sprintf("time/%x0", must.Get(r.store.Leases(r.Context()))[0])
				r.set("q/held/"+name+"/00-due", `1 0 0 "" d`)
				r.equal(must.Get(r.mine.Stats(r.Context())).Ready, int64(1))
				r.takes(r.joinForOneClaim(new(hold.DueSearch)), 1, "d1")
			})
		}
	}
	run(t, "if two are canceled at once", func(r *rig) {
		ids := r.putLater("ab")
		r.At(writing, recipetest.Before(func() { must.Get(r.other.Cancel(r.Context(), ids[1])) }))
		r.cancels(ids[:1], "delayed", nil)
		r.equal(len(r.keys("q/")), 0)
	})
	run(t, "if another joins its delay meanwhile", func(r *rig) {
		r.join(r.other)
		ids := r.putLater("a")
		r.At(writing, recipetest.Before(func() { r.putLater("b") }))
		r.cancels(ids, "delayed", nil)
		r.ready("")
		pass(time.Hour + 5*time.Second)
		r.ready("b0")
		r.equal(len(r.keys("q/marks/withdrawn/")), 0)
	})
}

func TestCancelSearchesTheDelayedItemsOnce(t *testing.T) {
	run(t, "for many IDs", func(r *rig) {
		r.delay(2, 6000)
		ids := r.putLater("abcd")
		r.Count("")
		r.cancels(ids[:1], "delayed", nil)
		r.equal(r.Count("^Range q/held/"), 1)
		r.cancels(ids[1:], "delayed delayed delayed", nil)
		r.equal(r.Count("^Range q/held/") <= 3, true)
	})
}

func TestManyIDsCostFewWrites(t *testing.T) {
	putHundred := func(r *rig, m queue.Message) []string {
		return put(r.T, r.other, slices.Repeat([]queue.Message{m}, 100)...)
	}
	run(t, "to cancel", func(r *rig) {
		ids := putHundred(r, queue.Message{})
		r.Count("")
		r.cancels(ids, strings.TrimSpace(strings.Repeat("ready ", 100)), nil)
		r.equal(r.Count(writing), 3)
		r.equal(len(r.keys("q/")), 0)
	})
	run(t, "to expedite", func(r *rig) {
		ids := putHundred(r, queue.Message{Delay: time.Hour})
		r.Count("")
		r.equal(len(must.Get(r.mine.Expedite(r.Context(), ids...))), 100)
		r.equal(r.Count(writing), 3)
		r.equal(len(r.keys("q/ready/")), 100)
		r.equal(len(r.keys("q/held/"))+len(r.keys("q/marks/")), 0)
	})
}
