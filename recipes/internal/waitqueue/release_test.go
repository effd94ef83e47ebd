package waitqueue_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/group"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/rwlock"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A deferred release often runs after its context has ended. It must still delete the key, which
// would otherwise remain for as long as the session lives.
func TestReleaseSucceedsWithEndedContext(t *testing.T) {
	client := mustertest.Start(t, 1).Client()
	session := recipetest.Session(t, client)
	work := func(t *testing.T) *queue.Item {
		q := queue.New(client, t.Name())
		if _, err := q.Put(t.Context(), queue.Message{Value: []byte("x")}); err != nil {
			t.Fatal(err)
		}
		c := must.Have(q.Join(t.Context(), session))(t)
		t.Cleanup(c.Close)
		return must.Have(c.Claim(t.Context()))(t)
	}
	for name, hold := range map[string]func(t *testing.T, ctx context.Context) (release func(context.Context) error, under string){
		"lock": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			return must.Have(lock.NewMutex(session, t.Name()).Lock(ctx))(t).Unlock, t.Name()
		},
		"writer": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			return must.Have(rwlock.New(session, t.Name()).Lock(ctx))(t).Unlock, t.Name()
		},
		"reader": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			return must.Have(rwlock.New(session, t.Name()).RLock(ctx))(t).Unlock, t.Name()
		},
		"leadership": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			return must.Have(election.New(session, t.Name()).Campaign(ctx, nil))(t).Resign, t.Name()
		},
		"permit": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			return must.Have(semaphore.New(session, t.Name(), 1).Acquire(ctx, 1))(t).Release, t.Name()
		},
		"barrier": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			return must.Have(barrier.New(client, t.Name()).Hold(ctx, session))(t).Release, t.Name()
		},
		"participation": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			return must.Have(barrier.NewDouble(session, t.Name(), 1).Enter(ctx))(t).Leave, t.Name()
		},
		"membership": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			return must.Have(group.New(client, t.Name()).Join(ctx, session, nil))(t).Leave, t.Name()
		},
		"finished item": func(t *testing.T, _ context.Context) (func(context.Context) error, string) {
			return work(t).Ack, t.Name() + "/held"
		},
		"failed item": func(t *testing.T, _ context.Context) (func(context.Context) error, string) {
			item := work(t)
			return func(ctx context.Context) error { return item.Nack(ctx, 0, "late") }, t.Name() + "/held"
		},
		"session": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			s := must.Have(sdk.NewSession(ctx, client, sdk.WithTTL(time.Hour)))(t)
			must.Have(client.Put(ctx, t.Name()+"/k", nil, sdk.WithLease(s.Lease())))(t)
			return s.Close, t.Name()
		},
		"announcement": func(t *testing.T, ctx context.Context) (func(context.Context) error, string) {
			a := must.Have(discovery.Announce(ctx, client, discovery.Instance{
				Svc: "web", Endpoints: []discovery.Endpoint{{Addr: "10.0.0.7", Port: 80}},
			}, sdk.WithTTL(time.Hour)))(t)
			return a.Close, a.Ref().InstanceKey()
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			release, under := hold(t, ctx)
			if r := must.Have(client.Get(t.Context(), under, sdk.WithPrefix()))(t); r.Count == 0 {
				t.Fatalf("no keys exist under %s", under)
			}
			cancel()
			if err := release(ctx); err != nil {
				t.Errorf("got %v; want nil, since a member was reachable", err)
			}
			if name == "announcement" {
				if r := must.Have(client.Get(t.Context(), under))(t); r.Count != 0 {
					t.Error("the instance is still registered")
				}
				return
			}
			recipetest.AwaitKeys(t, client, under, 0)
		})
	}
	if err := session.Err(); err != nil {
		t.Errorf("the session ended unexpectedly: %v", err)
	}

	b := barrier.New(client, "raised")
	if err := b.Raise(t.Context()); err != nil {
		t.Fatal(err)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := errors.Join(b.Lower(ended), b.Wait(t.Context())); err != nil {
		t.Error(err)
	}
}

// During an outage a release does not block its caller, and completes when a member is reachable
// again.
func TestReleaseContinuesInBackground(t *testing.T) {
	cluster := mustertest.Start(t, 1)
	client := cluster.Client()
	session := recipetest.Session(t, client, sdk.WithTTL(time.Minute))
	l := must.Have(lock.NewMutex(session, "busy").Lock(t.Context()))(t)
	cluster.Pause(0)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := l.Unlock(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v; want the context's error", err)
	}
	cluster.Resume(0)
	recipetest.AwaitKeys(t, cluster.Client(), "busy", 0)
	if err := l.Unlock(t.Context()); err != nil {
		t.Errorf("again: %v", err)
	}
}
