package topic_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// rig is the topic "t" on a member in a synctest bubble. It has two clients, one of which goes
// through a fault-injecting proxy.
type rig struct {
	*testing.T
	*recipetest.Wire
	member      *membertest.Member
	held        bool // the feature level is too low for appending
	store       *sdk.Client
	mine, other *topic.Topic
}

// writes matches the requests that publish, on both routes.
const writes = "^Append|put t/log/"

func openMember(t *testing.T, held bool) *membertest.Member {
	m := membertest.Open(t)
	if held {
		m.ReplaceAtLevel(t, machine.AppendSince-1)
	}
	return m
}

func runOn(t *testing.T, held bool, name string, test func(*rig), opts ...topic.Option) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			m := openMember(t, held)
			store := m.Client(t)
			c, wire := recipetest.Wired(t, m.Dial)
			test(&rig{t, wire, m, held, store, topic.New(c, "t", opts...), topic.New(store, "t", opts...)})
		})
	})
}

func run(t *testing.T, name string, test func(*rig), opts ...topic.Option) {
	runOn(t, false, name, test, opts...)
}

// runHeld runs a test of the conditional write.
func runHeld(t *testing.T, name string, test func(*rig), opts ...topic.Option) {
	runOn(t, true, name+", at a held level", test, opts...)
}

func runBoth(t *testing.T, name string, test func(*rig), opts ...topic.Option) {
	run(t, name, test, opts...)
	runHeld(t, name, test, opts...)
}

// onBothRoutes runs a subtest at the current feature level, and one at a held level.
func onBothRoutes(t *testing.T, test func(t *testing.T, held bool)) {
	t.Run("append", func(t *testing.T) { test(t, false) })
	t.Run("conditional write", func(t *testing.T) { test(t, true) })
}

func (r *rig) count(prefix string) int64 {
	res, err := r.store.Get(r.Context(), prefix, sdk.WithPrefix(), sdk.WithCountOnly())
	r.is(err, nil)
	return res.Count
}

func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (r *rig) equal(got, want any) {
	r.Helper()
	if got != want {
		r.Errorf("got %v, want %v", got, want)
	}
}

func (r *rig) is(got, want error) {
	r.Helper()
	if !errors.Is(got, want) {
		r.Errorf("got %v, want %v", got, want)
	}
}

// publish publishes one batch for each word, with one message for each letter of the word. It
// bypasses the proxy and returns the last message.
func (r *rig) publish(words string) (m topic.Message) {
	for word := range strings.FieldsSeq(words) {
		m.Seq = publish(r.T, r.other, strings.Split(word, "")...)
	}
	m.Revision = revision(r.T, r.store)
	return m
}

func (r *rig) set(key, value string) {
	_, err := r.store.Put(r.Context(), key, []byte(value))
	r.is(err, nil)
}

func (r *rig) remove(prefix string) {
	_, err := r.store.Delete(r.Context(), prefix, sdk.WithPrefix())
	r.is(err, nil)
}

// compact compacts all past revisions.
func (r *rig) compact() {
	r.set("x", "")
	r.set("x", "")
	r.is(r.store.Compact(r.Context(), revision(r.T, r.store)), nil)
}

// collect returns the messages that a subscriber receives within two seconds, and any error that
// ends it earlier.
func (r *rig) collect(from topic.Start) (all []topic.Message, end error) {
	ctx, cancel := context.WithCancel(r.Context())
	defer time.AfterFunc(2*time.Second, cancel).Stop()
	defer cancel()
	for m, err := range r.mine.Subscribe(ctx, from) {
		end = err
		if err == nil {
			all = append(all, m)
		}
		if len(all) > 1000 {
			r.Fatal("the subscription goes round in circles")
		}
	}
	return all, end
}

func (r *rig) expect(from topic.Start, want string) []topic.Message {
	r.Helper()
	all, err := r.collect(from)
	r.is(err, context.Canceled)
	r.equal(show(all), want)
	return all
}

// whileDisconnected waits a second, runs the given function while watches are blocked, and then
// compacts the store.
func (r *rig) whileDisconnected(do func()) {
	time.AfterFunc(time.Second, func() {
		defer r.BlockWatches()()
		<-time.After(time.Millisecond)
		do()
		r.compact()
	})
}
