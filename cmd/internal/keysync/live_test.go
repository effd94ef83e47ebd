package keysync

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/counter"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// These tests run the real recipes in simulated time, so they also hold the patterns that recognize
// live records to the recipes' formats.

// A received collects what a worker or a subscriber gets.
type received struct {
	mu     sync.Mutex
	values []string
}

func (g *received) add(value string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.values = append(g.values, value)
}

// within returns what has arrived since the last call, once d has passed.
func (g *received) within(d time.Duration) []string {
	<-time.After(d)
	synctest.Wait()
	g.mu.Lock()
	defer g.mu.Unlock()
	values := g.values
	g.values = nil
	return values
}

func (r *rig) background(run func(context.Context)) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { run(ctx) })
	r.t.Cleanup(func() {
		cancel()
		running.Wait()
	})
}

// work starts two consumers, of which one is the dispatcher. Each item takes them a second.
func (r *rig) work(name string) *received {
	got := new(received)
	for range 2 {
		r.background(func(ctx context.Context) {
			_ = queue.Work(ctx, queue.New(r.client, name), 1, func(_ context.Context, item *queue.Item) error {
				got.add(strings.TrimRight(string(item.Value), "."))
				<-time.After(time.Second)
				return nil
			}, queue.WithErrorHandler(func(error) {})) // the test checks what arrives
		})
	}
	return got
}

// enqueue puts items whose values are too long to be stored with their states.
func (r *rig) enqueue(name string, delay time.Duration, values ...string) {
	r.t.Helper()
	for _, v := range values {
		must.Have(queue.New(r.client, name).Put(r.t.Context(), queue.Message{
			Value: []byte(v + strings.Repeat(".", 2000)), Delay: delay,
		}))(r.t)
	}
}

func (r *rig) expectItems(got *received, d time.Duration, want ...string) {
	r.t.Helper()
	if items := slices.Sorted(slices.Values(got.within(d))); !slices.Equal(items, want) {
		r.t.Errorf("the workers got %q, want %q", items, want)
	}
}

func (r *rig) expectSkipped(list []Skipped, reason Reason, want int) {
	r.t.Helper()
	got := 0
	if i := slices.IndexFunc(list, func(s Skipped) bool { return s.Reason == reason }); i >= 0 {
		got = list[i].Count
	}
	if got != want {
		r.t.Errorf("skipped %+v; want %d for the reason %s", list, want, reason)
	}
}

func (r *rig) expectWarning(p *Plan, kind WarningKind, count int) {
	r.t.Helper()
	if !slices.ContainsFunc(p.Warnings, func(w Warning) bool { return w.Kind == kind && w.Count == count }) {
		r.t.Errorf("the warnings are %+v; want %s with the count %d", p.Warnings, kind, count)
	}
}

func (r *rig) export(prefix string) *File {
	r.t.Helper()
	var text strings.Builder
	must.Have(r.Export(r.t.Context(), &text, prefix, Options{}))(r.t)
	return r.parse(text.String())
}

// eachWayBack runs a test with undo and with a pruning import. The test calls mark, and later the
// function that mark returns, which takes /app/ back to the state at the first call.
func eachWayBack(t *testing.T, test func(r *rig, mark func() func() *Plan)) {
	t.Parallel()
	t.Run("undo", func(t *testing.T) {
		withRig(t, func(_ *testing.T, r *rig) {
			test(r, func() func() *Plan {
				rev := r.rev()
				return func() *Plan { return r.undo("/app/", rev) }
			})
		})
	})
	t.Run("import", func(t *testing.T) {
		withRig(t, func(_ *testing.T, r *rig) {
			test(r, func() func() *Plan {
				f := r.export("/app/")
				return func() *Plan { return r.load(f, true) }
			})
		})
	})
}

func TestABusyQueueLosesAndStrandsNothing(t *testing.T) {
	eachWayBack(t, func(r *rig, mark func() func() *Plan) {
		got := r.work("/app/q")
		r.enqueue("/app/q", 0, "a", "b", "c", "d")
		r.expectItems(got, 500*time.Millisecond, "a", "b")
		goBack := mark()
		r.expectItems(got, time.Second, "c", "d")
		r.enqueue("/app/q", 0, "later")

		// Now a and b are finished, and c and d are claimed.
		r.expectWarning(goBack(), QueueItems, 2)
		r.expectItems(got, 5*time.Second, "a", "b", "later")
		for _, part := range []string{"items/", "held/", "ready/"} {
			r.expect("/app/q/"+part, nil)
		}
	})
}

func TestADeletedQueueComesBackForItsIdleWorkers(t *testing.T) {
	eachWayBack(t, func(r *rig, mark func() func() *Plan) {
		r.enqueue("/app/q", time.Minute, "delayed", "delayed too")
		r.enqueue("/app/q", 3*time.Second, "due")
		r.enqueue("/app/q", 0, "a", "b")
		goBack := mark()
		got := r.work("/app/q")
		r.expectItems(got, 2500*time.Millisecond, "a", "b")
		r.clear("/app/")
		r.expectItems(got, 5*time.Second)

		goBack()
		r.expectItems(got, 1500*time.Millisecond, "a", "b", "due") // this takes both workers
		r.expectItems(got, 45*time.Second)
		r.expectItems(got, 15*time.Second, "delayed", "delayed too")
	})
}

func TestGoingBackLeavesAResumedQueueRunning(t *testing.T) {
	eachWayBack(t, func(r *rig, mark func() func() *Plan) {
		ctx, names := r.t.Context(), []string{"/app/empty", "/app/q"}
		r.enqueue("/app/q", 0, "a")
		r.enqueue("/app/q", time.Hour, "later")
		for _, name := range names {
			must.Do(r.t, queue.New(r.client, name).Pause(ctx, "ann", "migration"))
		}
		goBack := mark()
		for _, name := range names {
			must.Get(queue.New(r.client, name).Unpause(ctx))
		}
		got := r.work("/app/q")
		r.expectItems(got, 5*time.Second, "a")

		goBack()
		r.expectItems(got, 5*time.Second, "a")
		r.expect("/app/empty/", nil)
	})
}

func TestAnUndoDoesNotPauseAQueueThatWasResumedAndDrained(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		q := queue.New(r.client, "/q")
		must.Do(t, q.Pause(t.Context(), "ann", "migration"))
		r.enqueue("/q", 0, "a")
		rev := r.rev()
		must.Get(q.Unpause(t.Context()))
		got := r.work("/q")
		r.expectItems(got, 5*time.Second, "a")

		r.undo("/q/", rev)
		r.expectItems(got, 5*time.Second, "a")
	})
}

func TestGoingBackRestoresADeletedQueuesPauseButEndsNone(t *testing.T) {
	eachWayBack(t, func(r *rig, mark func() func() *Plan) {
		q, ctx := queue.New(r.client, "/app/q"), r.t.Context()
		r.enqueue("/app/q", 0, "a")
		toRunning := mark()
		must.Do(r.t, q.Pause(ctx, "ann", "migration"))
		toPaused := mark()
		got := r.work("/app/q")
		toRunning()
		r.expectItems(got, time.Second)

		r.clear("/app/")
		r.expectWarning(toPaused(), QueuePaused, 1)
		r.expectItems(got, 5*time.Second)
		must.Get(q.Unpause(ctx))
		r.expectItems(got, time.Second, "a")
	})
}

func TestAnUndoWritesADelaysMarkerOnlyWithItsItem(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		q, ctx := queue.New(r.client, "/q"), t.Context()
		ids := must.Get(q.Put(ctx, queue.Message{Delay: time.Hour}))
		rev, whole := r.rev(), r.values("/q/", 0)
		must.Get(q.Cancel(ctx, ids...))
		r.undo("/q/", rev)
		r.expect("/q/", whole)
		if kv, _ := must.Get(r.client.Get(ctx, "/q/marks/", sdk.WithPrefix())).First(); kv.Version != 1 {
			t.Errorf("the marker of one item was written %d times", kv.Version)
		}

		must.Get(q.Expedite(ctx, ids...))
		r.undo("/q/", rev)
		r.expect("/q/marks/", nil)
	})
}

func TestAPartOfAQueueComesBackOnlyIfItCompletesItems(t *testing.T) {
	withRig(t, func(_ *testing.T, r *rig) {
		r.enqueue("/q", 0, "a")
		rev, whole := r.rev(), r.values("/q/", 0)
		r.clear("/q/ready/")
		r.undo("/q/ready/", rev)
		r.expect("/q/", whole)

		r.clear("/q/")
		r.expectSkipped(r.undo("/q/ready/", rev).Skipped, Partial, 1)
		r.expectSkipped(r.undo("/q/items/", rev).Skipped, Partial, 1)
		r.expect("/q/", nil)
	})
}

func TestADelayThatEndsBeforeApplyMakesItsItemReady(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		got := r.work("/q")
		r.enqueue("/q", 10*time.Second, "a")
		rev := r.rev()
		r.clear("/q/")
		p := r.planUndo("/q/", rev)
		r.expectItems(got, 20*time.Second)
		must.Have(r.Apply(t.Context(), p, nil))(r.t)
		r.expectItems(got, time.Second, "a")
	})
}

func (r *rig) subscribe(name string, from topic.Start) *received {
	got := new(received)
	r.background(func(ctx context.Context) {
		for m, err := range topic.New(r.client, name).Subscribe(ctx, from) {
			if err == nil && m.Missed == 0 {
				got.add(fmt.Sprint(m.Seq, string(m.Value)))
			}
		}
	})
	synctest.Wait()
	return got
}

func (r *rig) publish(to *topic.Topic, values ...string) {
	r.t.Helper()
	for _, v := range values {
		must.Have(to.Publish(r.t.Context(), []byte(v)))(r.t)
	}
}

func (r *rig) expectMessages(got *received, want string) {
	r.t.Helper()
	if messages := strings.Join(got.within(time.Second), " "); messages != want {
		r.t.Errorf("the subscriber got %q, want %q", messages, want)
	}
}

func TestALiveTopicIsLeftAlone(t *testing.T) {
	eachWayBack(t, func(r *rig, mark func() func() *Plan) {
		news := topic.New(r.client, "/app/t", topic.WithMaxCount(2))
		got := r.subscribe("/app/t", topic.FromNow())
		r.publish(news, "a", "b")
		must.Do(r.t, news.Save(r.t.Context(), "c", topic.Message{Seq: 1, Revision: 2}))
		r.put("/app/editor/cursors/bob", "1 2")
		goBack := mark()
		r.publish(news, "c")
		must.Do(r.t, news.Save(r.t.Context(), "c", topic.Message{Seq: 3, Revision: r.rev()}))
		r.put("/app/editor/cursors/bob", "3 4")

		p := goBack()
		r.expectSkipped(p.Skipped, InUse, 3)
		r.expectSkipped(p.Skipped, Expired, 1)
		r.expect("/app/editor/", map[string]string{"/app/editor/cursors/bob": "1 2"})
		r.publish(news, "d")
		r.expectMessages(got, "1a 2b 3c 4d")
		r.expectMessages(r.subscribe("/app/t", topic.FromCursor("c")), "4d")
	})
}

func TestATopicKeepsItsFence(t *testing.T) {
	eachWayBack(t, func(r *rig, mark func() func() *Plan) {
		r.publish(topic.New(r.client, "/app/t"), "a")
		goBack := mark()
		r.put("/app/t/fence", "")
		r.put("/app/garden/fence", "")

		goBack()
		r.expect("/app/t/fence", map[string]string{"/app/t/fence": ""})
		r.expect("/app/garden/", map[string]string{})
	})
}

func TestADeletedTopicReturnsWithoutItsFence(t *testing.T) {
	eachWayBack(t, func(r *rig, mark func() func() *Plan) {
		r.publish(topic.New(r.client, "/app/t"), "a")
		r.put("/app/t/fence", "")
		goBack := mark()
		r.clear("/app/t/")

		goBack()
		r.expect("/app/t/fence", map[string]string{})
		r.expectMessages(r.subscribe("/app/t", topic.FromOldest()), "1a")
	})
}

func TestADeletedTopicContinuesAfterItsHighestNumber(t *testing.T) {
	eachWayBack(t, func(r *rig, mark func() func() *Plan) {
		news := topic.New(r.client, "/app/t")
		got := r.subscribe("/app/t", topic.FromNow())
		r.publish(news, "a", "b")
		goBack := mark()
		r.publish(news, "c")
		r.clear("/app/")

		r.expectWarning(goBack(), TopicMessages, 2)
		r.publish(news, "d")
		r.expectMessages(got, "1a 2b 3c 1a 2b 4d")
		r.expectMessages(r.subscribe("/app/t", topic.FromOldest()), "1a 2b 4d")
	})
}

func TestAPublisherThatStartsAgainNeitherStopsAnUndoNorSharesANumber(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		news := topic.New(r.client, "/t", topic.WithMaxAge(time.Hour))
		r.publish(news, "a", "b", "c", "d")
		rev := r.rev()
		r.clear("/t/")
		r.publish(news, "x")
		p, err := r.PlanUndoSpan(t.Context(), "/t/", r.At(rev), r.At(rev+1), Options{})
		must.Do(r.t, err)
		r.publish(news, "y")
		must.Have(r.Apply(t.Context(), p, nil))(r.t)

		r.expectSkipped(p.Skipped, NumberTaken, 1)
		r.expectSkipped(p.Overtaken, NumberTaken, 1)
		r.publish(news, "z")
		r.expectMessages(r.subscribe("/t", topic.FromOldest()), "1x 2y 3c 4d 5z")
		<-time.After(2 * time.Hour)
		r.expect("/t/log/", nil)
	})
}

func TestCompactedNumbersAreReported(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.publish(topic.New(r.client, "/t"), "a")
		f := r.export("/t/")
		r.clear("/t/")
		r.put("/other", "")
		must.Do(r.t, r.client.Compact(t.Context(), r.rev()))
		r.expectWarning(r.load(f, false), NumbersUnknown, 1)
	})
}

func (r *rig) session() *sdk.Session {
	s, err := sdk.NewSession(r.t.Context(), r.client)
	must.Do(r.t, err)
	r.t.Cleanup(func() { _ = s.Close(r.t.Context()) })
	return s
}

func TestCountersBarriersAndSemaphoresAreNotTakenBack(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		ctx, s := t.Context(), r.session()
		ids, gate := counter.New(s, "/app/ids"), barrier.New(r.client, "/app/gate")
		expectNext := func(want int64) {
			t.Helper()
			if n, err := ids.Add(ctx, 1); n != want || err != nil {
				t.Errorf("the counter gives %d and %v, want %d", n, err, want)
			}
		}
		expectNext(1)
		must.Do(r.t, gate.Raise(ctx))
		r.put("/app/setting", "1")
		rev := r.rev()
		expectNext(2)
		must.Do(r.t, gate.Lower(ctx))
		must.Have(semaphore.New(s, "/app/permits", 2).Acquire(ctx, 1))(r.t)
		must.Have(barrier.NewDouble(s, "/app/round", 1).Enter(ctx))(r.t)
		r.put("/app/setting", "2")

		p := r.undo("/app/", rev)
		r.expectSkipped(p.Skipped, InUse, 4)
		if len(p.Changes) != 1 || p.Changes[0].Key != "/app/setting" {
			t.Errorf("the changes are %+v; want only that of the setting", p.Changes)
		}
		expectNext(3)

		r.clear("/app/")
		expectNext(1)
		r.undo("/app/", rev)
		expectNext(4)
		r.expect("/app/gate", map[string]string{"/app/gate": "raised"})
	})
}

func TestValuesWithANewlineAreNotTakenBack(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.put("/app/ids", "5000\n")
		r.put("/app/gate", "lowered\n")
		rev := r.rev()
		must.Have(counter.New(r.session(), "/app/ids").Add(t.Context(), 1))(r.t)
		r.put("/app/gate", "raised\n")

		if p := r.undo("/app/", rev); len(p.Changes) > 0 {
			t.Errorf("the changes are %+v; want none", p.Changes)
		}
	})
}

func TestOverridesComeBackUntilTheirDeadlines(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		drain := func(node, reason string, d time.Duration) {
			must.Have(registry.SetNodeOverride(
				t.Context(), r.client, node, registry.Override{Admin: registry.AdminDrain, Reason: reason}, d,
			))(r.t)
		}
		drain("long", "", time.Hour)
		drain("replaced", "", time.Hour)
		drain("short", "", time.Minute)
		r.put(hostrecord.HostKey("back"), "old")
		r.put(hostrecord.HostKey("lost"), "old")
		r.put(hostrecord.HostKey("slow"), "old")
		r.put("/muster/far/dc/v1/inst/default/web/1", "copy")
		rev, want := r.rev(), r.values(registry.NodeOverrideKey(""), 0)
		drain("replaced", "this revokes the first lease", time.Hour)
		r.clear("/")
		r.put(hostrecord.HostKey("back"), "new")
		r.put(hostrecord.HostKey("joined"), "new")
		<-time.After(30 * time.Minute)

		p := r.planUndo(SystemPrefix, rev)
		r.put(hostrecord.HostKey("slow"), "new")
		must.Have(r.Apply(t.Context(), p, nil))(r.t)
		r.expectSkipped(p.Skipped, Expired, 1)
		r.expectSkipped(p.Skipped, InUse, 3)
		r.expectSkipped(p.Overtaken, InUse, 1)
		r.expect(hostrecord.HostPrefix, map[string]string{
			hostrecord.HostKey("back"): "new", hostrecord.HostKey("joined"): "new", hostrecord.HostKey("lost"): "old", hostrecord.HostKey("slow"): "new",
		})
		delete(want, registry.NodeOverrideKey("short"))
		<-time.After(29 * time.Minute)
		r.expect(registry.NodeOverrideKey(""), want)
		<-time.After(2 * time.Minute)
		r.expect(registry.NodeOverrideKey(""), nil)
	})
}

func TestAnUndoDoesNotReviveKeptInstances(t *testing.T) {
	withRig(t, func(_ *testing.T, r *rig) {
		r.put(keyspace.Kept+"default/db/old-primary", "{}")
		rev := r.rev()
		r.clear("/")

		r.expectSkipped(r.undo(SystemPrefix, rev).Skipped, InUse, 1)
		r.expect(keyspace.Kept, nil)
	})
}

func TestAnUndoOfLiveRecordsCanStopAtAnyStep(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.enqueue("/app/q", 0, "a", "b")
		r.enqueue("/app/q", time.Hour, "c")
		r.publish(topic.New(r.client, "/app/t"), "a", "b")
		rev, want := r.rev(), r.values("/app/", 0)
		r.limit(machine.Settings{MaxTxnOps: 2})
		for steps, finished := 1, false; !finished; steps++ {
			r.clear("/app/")
			p := r.planUndo("/app/", rev)
			finished, p.batches = steps == p.Transactions(), p.batches[:steps]
			must.Have(r.Apply(t.Context(), p, nil))(r.t)
			r.undo("/app/", rev)
			r.expect("/app/", want)
		}
	})
}

func TestEveryLeasedKeyOfAQueueIsLocal(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		got := r.work("/q")
		q, later := queue.New(r.client, "/q"), queue.Message{Delay: time.Hour}
		must.Get(q.Cancel(t.Context(), must.Get(q.Put(t.Context(), later, later))[0]))
		r.enqueue("/q", 0, "a")
		r.expectItems(got, 500*time.Millisecond, "a")
		res, err := r.client.Get(t.Context(), "/q/", sdk.WithPrefix())
		must.Do(r.t, err)
		for _, kv := range res.KVs {
			if IsLocal(kv.Key) != (kv.Lease != 0) {
				t.Errorf("IsLocal(%q) is %t, and its lease is %d", kv.Key, IsLocal(kv.Key), kv.Lease)
			}
		}
	})
}
