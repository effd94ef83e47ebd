package hub_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/hub"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// A remoteMember is a hub.Member without users, whose reads are made by a function.
type remoteMember struct {
	revision func(context.Context) (int64, error)
	tab      *budget.Tab
	reserve  func(context.Context) // waits for memory; may be nil
	streams  *atomic.Int64         // counts the streams; may be nil
}

func (m remoteMember) Revision(ctx context.Context) (int64, error) { return m.revision(ctx) }
func (remoteMember) Beat(context.Context, time.Time)               {}
func (remoteMember) Auth() follow.Auth                             { return follow.Auth{} }
func (remoteMember) Readable(r interval.Range) []interval.Range    { return []interval.Range{r} }

func (m remoteMember) Tab(context.Context) *budget.Tab {
	if m.streams != nil {
		m.streams.Add(1)
	}
	return m.tab
}

func (m remoteMember) Reserve(ctx context.Context, _ int) (func(), error) {
	if m.reserve != nil {
		m.reserve(ctx)
	}
	return func() {}, nil
}

func (m remoteMember) Permit(context.Context) (hub.Permit, follow.Auth, error) {
	return m, follow.Auth{}, nil
}

// A faultyRig is a hub whose quorum reads and catalog can be held up.
type faultyRig struct {
	rig
	hub      *hub.Hub
	noQuorum atomic.Bool
	reads    atomic.Int64
	streams  atomic.Int64
	lag      atomic.Int64 // how long the catalog takes for each change
	shortage atomic.Int64 // how long it takes to reserve memory
}

func withFaults(t *testing.T, tab *budget.Tab, test func(r *faultyRig)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := hub.New()
		m := membertest.Open(t, h.Register)
		r := &faultyRig{T: t, client: m.Client(t), hub: h}
		c, err := catalog.Open(t.Context(), catalog.Config{Source: laggingSource{r}, OnChange: h.Changed})
		must.Do(t, err)
		defer c.Close()
		_, err = c.WaitSynced(t.Context())
		must.Do(t, err)
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() {
			reserve := func(ctx context.Context) { retry.Sleep(ctx, time.Duration(r.shortage.Load())) }
			h.Run(ctx, c, remoteMember{tab: tab, streams: &r.streams, reserve: reserve, revision: func(context.Context) (int64, error) {
				r.reads.Add(1)
				time.Sleep(time.Millisecond)
				if r.noQuorum.Load() {
					return 0, errors.New("no quorum")
				}
				return m.View().KV.Rev(), nil
			}})
		})
		test(r)
	})
}

// A laggingSource reads the registry through the rig's client, and delays its changes.
type laggingSource struct{ *faultyRig }

func (s laggingSource) List(ctx context.Context, _ func(sdk.KV)) (int64, error) {
	return s.Revision(ctx) // the registry is empty at first
}

func (s laggingSource) Revision(ctx context.Context) (int64, error) {
	r, err := s.client.Get(ctx, registry.Prefix)
	if err != nil {
		return 0, err
	}
	return r.Header.Revision, nil
}

func (s laggingSource) Watch(ctx context.Context, rev int64, _ <-chan struct{}) iter.Seq2[sdk.WatchBatch, error] {
	return func(yield func(sdk.WatchBatch, error) bool) {
		for b, err := range s.client.Watch(ctx, registry.Prefix, sdk.WithPrefix(), sdk.WithRev(rev)) {
			retry.Sleep(ctx, time.Duration(s.lag.Load()))
			if !yield(b, err) {
				return
			}
		}
	}
}

func TestMemberWithoutQuorumConfirmsNothing(t *testing.T) {
	withFaults(t, nil, func(r *faultyRig) {
		f := r.follow(r.client, web)
		r.noQuorum.Store(true)
		must.Do(r, f.subscribe(baseTopic))
		began := time.Now()
		if err := f.next(); !errors.Is(err, follow.ErrSilent) || time.Since(began) != clientinfo.MaxWait {
			r.Fatalf("after %v: %v, %+v", time.Since(began), err, f.last)
		}
		must.Do(r, f.connect(r.Context(), r.client.Conn()))
		r.noQuorum.Store(false)
		must.Do(r, f.sync())
		if !f.last.Current || f.last.Age > time.Second {
			r.Errorf("with a quorum again: %+v", f.last)
		}
	})
}

func TestCatalogWaitsForASlowMemberAndReportsItsAge(t *testing.T) {
	withFaults(t, nil, func(r *faultyRig) {
		c, err := catalog.Open(r.Context(), catalog.Config{Client: r.client, Follow: catalog.FollowUsed})
		must.Do(r, err)
		defer c.Close()
		_, err = c.WaitSynced(r.Context())
		must.Do(r, err)
		for range 2 { // the second outage begins as the first did
			time.Sleep(time.Minute)
			r.noQuorum.Store(true)
			r.streams.Store(0)
			// The streams end after 30, 60 and 90 s, less the age of the last heartbeat.
			for _, step := range []struct{ seconds, streams int64 }{{12, 0}, {10, 0}, {20, 1}, {40, 2}, {30, 3}} {
				time.Sleep(time.Duration(step.seconds) * time.Second)
				if r.streams.Load() != step.streams || c.Staleness() == 0 {
					r.Fatalf("%d new streams and a staleness of %v; want %d and a stale catalog", r.streams.Load(), c.Staleness(), step.streams)
				}
			}
			r.noQuorum.Store(false)
			time.Sleep(time.Second)
			if c.Staleness() != 0 {
				r.Fatalf("the catalog is still stale: %v", c.Staleness())
			}
		}
	})
}

func TestLaggingMemberAnswersOnlyAfterCatchingUp(t *testing.T) {
	withFaults(t, nil, func(r *faultyRig) {
		r.follow(r.client, web) // the hub has the old state ready
		r.lag.Store(int64(3 * time.Second))
		r.register(instance("default", "web", "a"))
		f := newReplica()
		must.Do(r, errors.Join(f.connect(r.Context(), r.client.Conn()), f.subscribe(web)))
		for len(f.pending) > 0 {
			must.Do(r, f.next())
		}
		if len(f.topics[web].records) != 1 {
			r.Error("a new subscriber was sent the state from before a write")
		}
	})
}

func TestLargeAnswerWaitsForMemoryWithoutTimingOut(t *testing.T) {
	withFaults(t, nil, func(r *faultyRig) {
		r.register(fleet(100, 500)...)
		const shortage = 2 * follow.Silence
		r.shortage.Store(int64(shortage))
		began := time.Now()
		f := newReplica()
		must.Do(r, errors.Join(f.connect(r.Context(), r.client.Conn()), f.subscribe(web)))
		r.follow(r.client, baseTopic)
		if time.Since(began) > time.Second {
			r.Errorf("a small answer took %v", time.Since(began))
		}
		for len(f.pending) > 0 {
			must.Do(r, f.next())
		}
		if len(f.topics[web].records) != 100 || f.last.Age < shortage {
			r.Errorf("%d instances, in a frame that is said to be %v old", len(f.topics[web].records), f.last.Age)
		}
	})
}

func TestSyncIsAnsweredAfterEarlierSubscriptions(t *testing.T) {
	withFaults(t, nil, func(r *faultyRig) {
		f := r.follow(r.client)
		must.Do(r, f.stream.Send(follow.Request{Subscribe: []follow.Subscription{{Topic: web}}, Sync: 9}))
		for f.last.Synced != 9 {
			must.Do(r, f.next())
		}
		if f.modes[follow.Complete] != 1 {
			r.Error("Sync has overtaken a subscription")
		}
	})
}

func TestDrainWaitsForAClientThatIsReconnecting(t *testing.T) {
	withFaults(t, nil, func(r *faultyRig) {
		r.register(instance("default", "web", "a"))
		f := r.follow(r.client, web)
		r.noQuorum.Store(true)
		must.Do(r, f.connect(r.Context(), r.client.Conn()))
		synctest.Wait()
		debts := r.hub.Owed(catalog.ServiceName{NS: "default", Name: "web"})
		if len(debts) != 1 || debts[0].Paid() {
			r.Fatalf("debts: %v", debts)
		}
		for r.noQuorum.Store(false); f.last.Ack == 0; {
			must.Do(r, f.next())
		}
		if len(f.pending) > 0 {
			r.Error("the member asks for an acknowledgement before it has answered")
		}
	})
}

func TestCrowdSharesReadsAndOneEncoding(t *testing.T) {
	withFaults(t, nil, func(r *faultyRig) {
		r.register(fleet(20, 500)...)
		crowd := make([]*replica, 300)
		for i := range crowd {
			crowd[i] = newReplica()
			must.Do(r, errors.Join(crowd[i].connect(r.Context(), r.client.Conn()), crowd[i].subscribe(web)))
		}
		for _, f := range crowd {
			for len(f.pending) > 0 {
				must.Do(r, f.next())
			}
		}
		if reads, built := r.reads.Load(), metric(r, r.hub, "states_built_total"); reads > 3 || built != 1 {
			r.Errorf("%d subscriptions caused %d reads and %d encodings", len(crowd), reads, built)
		}
		began := time.Now()
		r.register(instance("default", "web", "new"))
		for _, f := range crowd {
			for len(f.topics[web].records) != 21 {
				must.Do(r, f.next())
			}
		}
		if took := time.Since(began); took > 20*time.Millisecond {
			r.Errorf("the change took %v to reach the crowd", took)
		}
	})
}

func TestSubscriptionsAreChargedToTheCaller(t *testing.T) {
	tab := budget.New(1<<20).NewLedger(8<<10).Open(budget.NewAllowance(0), func() string { return "alice" })
	withFaults(t, tab, func(r *faultyRig) {
		f := r.follow(r.client)
		for i := range 50 { // an ended subscription gives its memory back
			topic := service("default", fmt.Sprint("s", i))
			must.Do(r, errors.Join(f.subscribe(topic), f.subscribe(topic), f.unsubscribe(topic)))
		}
		must.Do(r, f.sync())
		for i := range 50 {
			must.Do(r, f.subscribe(service("default", fmt.Sprint("s", i))))
		}
		if err := r.failure(f); status.Code(err) != codes.ResourceExhausted {
			r.Error(err)
		}
	})
}
