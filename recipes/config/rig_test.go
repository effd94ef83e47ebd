package config_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/config"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	key   = "app/limits"
	pause = 5 * time.Second

	rate1, rate2, rate3 = `{"Rate":1}`, `{"Rate":2}`, `{"Rate":3}`
)

type limits struct{ Rate int }

// A rig is a member on a fake clock, whose key starts as rate1.
type rig struct {
	*testing.T
	member *membertest.Member
	// publisher starts as client, and a test may replace it.
	client, publisher *sdk.Client
	options           rollout.Options
	readers           []*config.Value[limits]

	mu      sync.Mutex
	applied map[int][]int // by reader
}

func withRig(t *testing.T, readers int, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		c := m.Client(t)
		r := &rig{T: t, member: m, client: c, publisher: c, applied: make(map[int][]int)}
		r.options.Pause = pause
		r.put(rate1)
		for range readers {
			r.open(c, nil)
		}
		test(r)
	})
}

func (r *rig) put(value string) {
	must.Get(r.client.Put(r.Context(), key, []byte(value)))
	<-time.After(time.Second)
}

// open adds a reader, named r0, r1 and so on.
func (r *rig) open(c *sdk.Client, validate func(limits) error) {
	i := len(r.readers)
	v := must.Get(config.Open(r.Context(), config.Config[limits]{
		Client: c, Key: key, Program: fmt.Sprint("r", i), Validate: validate, Logger: slog.New(slog.DiscardHandler),
		Apply: func(l limits) error {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.applied[i] = append(r.applied[i], l.Rate)
			return nil
		},
	}))
	r.Cleanup(v.Close)
	r.readers = append(r.readers, v)
	<-time.After(100 * time.Millisecond)
}

// openRemote adds a reader that the test can cut off. To the cluster, that looks like a crash.
func (r *rig) openRemote() (connect func(*membertest.Member)) {
	const addr = "127.0.0.1:1" // only a name in the in-memory network
	network := new(membertest.Network)
	network.Set(addr, r.member)
	c := must.Get(sdk.Open(r.Context(), sdk.Config{Endpoints: []string{addr}, Dial: network.Dial}))
	r.Cleanup(func() { c.Close() })
	r.open(c, nil)
	return func(m *membertest.Member) { network.Set(addr, m) }
}

func (r *rig) status() rollout.Status { return must.Get(rollout.Read(r.Context(), r.client, key)) }

func (r *rig) publish(value string) (rollout.Result, error) {
	ctx, cancel := context.WithTimeout(r.Context(), 10*time.Minute)
	defer cancel()
	return rollout.Publish(ctx, r.publisher, key, []byte(value), r.options)
}

// when calls do once, as soon as the publisher sees that n readers use the offer.
func (r *rig) when(n int, do func()) {
	do = sync.OnceFunc(do)
	r.options.Progress = func(s rollout.Status) {
		if s.Offer != nil && len(s.Using(s.Offer.ID)) == n {
			do()
		}
	}
}

// atCommit injects faults into the publisher's attempts to commit.
func (r *rig) atCommit(faults ...recipetest.Fault) (wire *recipetest.Wire) {
	r.publisher, wire = recipetest.Wired(r.T, r.member.Dial)
	wire.At("put "+key+" del", faults...)
	return wire
}

// interrupt publishes rate2 until n readers use it.
func (r *rig) interrupt(n int) {
	r.Helper()
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	r.when(n, cancel)
	_, err := rollout.Publish(ctx, r.publisher, key, []byte(rate2), r.options)
	r.wantErr(err, context.Canceled)
}

// stages records the successive numbers of readers that use an offer.
func (r *rig) stages() *[]int {
	var counts []int
	r.options.Progress = func(s rollout.Status) {
		if s.Offer != nil && len(s.Silent()) == 0 {
			counts = slices.Compact(append(counts, len(s.Using(s.Offer.ID))))
		}
	}
	return &counts
}

func (r *rig) want(what string, got any, want string) {
	r.Helper()
	if fmt.Sprint(got) != want {
		r.Errorf("%s: got %v, want %s", what, got, want)
	}
}

func (r *rig) wantErr(got, want error) {
	r.Helper()
	if !errors.Is(got, want) {
		r.Fatalf("got error %v, want %v", got, want)
	}
}

func (r *rig) wantWithdrawn(value, reason string) rollout.Result {
	r.Helper()
	before := r.status().Stored
	result, err := r.publish(value)
	if e, ok := errors.AsType[*rollout.WithdrawnError](err); !ok || !strings.Contains(e.Reason, reason) {
		r.Fatalf("got error %v, want a withdrawal with %q", err, reason)
	}
	if s := r.status(); s.Offer != nil || !s.Stored.Equal(before) {
		r.Errorf("the withdrawal left %+v", s)
	}
	return result
}

// wantApplied checks the rates that each reader has applied so far.
func (r *rig) wantApplied(want string) {
	r.Helper()
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()

	var got []string
	for i := range r.readers {
		got = append(got, fmt.Sprint(r.applied[i]))
	}
	r.want("applied", strings.Join(got, " "), want)
}

func refuseRate2(l limits) error {
	if l.Rate == 2 {
		return errors.New("too high")
	}
	return nil
}

func slowRate2(d time.Duration) func(limits) error {
	return func(l limits) error {
		if l.Rate == 2 {
			<-time.After(d)
		}
		return nil
	}
}
