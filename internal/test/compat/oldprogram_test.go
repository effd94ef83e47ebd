package compat_test

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// This file is a program written against release 0.1.0. It must keep compiling against that
// release.

var (
	_ registrar.Store = ownStore{}
	_ catalog.Source  = ownSource{}
)

// ownStore implements only the methods that a registrar's store needed in 0.1.0.
type ownStore struct{ to registrar.Store }

func (s ownStore) Grant(ctx context.Context, ttl time.Duration) (sdk.Lease, error) {
	return s.to.Grant(ctx, ttl)
}

func (s ownStore) KeepAlive(ctx context.Context, lease int64) (sdk.Lease, error) {
	return s.to.KeepAlive(ctx, lease)
}

func (s ownStore) Keys(ctx context.Context, lease int64) ([]string, error) {
	return s.to.Keys(ctx, lease)
}

func (s ownStore) Revoke(ctx context.Context, lease int64) error { return s.to.Revoke(ctx, lease) }

func (s ownStore) Register(ctx context.Context, lease int64, regs ...discovery.Registration) error {
	return s.to.Register(ctx, lease, regs...)
}

func (s ownStore) SetHealth(ctx context.Context, lease int64, health map[discovery.Ref]discovery.Health) error {
	return s.to.SetHealth(ctx, lease, health)
}

func (s ownStore) Deregister(ctx context.Context, lease int64, refs ...discovery.Ref) error {
	return s.to.Deregister(ctx, lease, refs...)
}

func (s ownStore) Fetch(ctx context.Context, refs ...discovery.Ref) (map[discovery.Ref]discovery.Record, error) {
	return s.to.Fetch(ctx, refs...)
}

// ownSource is the program's custom source of registry keys.
type ownSource struct{ client *sdk.Client }

func (s ownSource) List(ctx context.Context, fn func(sdk.KV)) (int64, error) {
	r, err := s.client.Get(ctx, discovery.Prefix, sdk.WithPrefix())
	if err != nil {
		return 0, err
	}
	for _, kv := range r.KVs {
		fn(kv)
	}
	return r.Header.Revision, nil
}

func (s ownSource) Watch(ctx context.Context, rev int64) iter.Seq2[sdk.WatchBatch, error] {
	return s.client.Watch(ctx, discovery.Prefix, sdk.WithPrefix(), sdk.WithRev(rev))
}

func (s ownSource) Revision(ctx context.Context) (int64, error) {
	r, err := s.client.Get(ctx, discovery.Prefix)
	return r.Header.Revision, err
}

func TestAProgramOfTheFirstReleaseKeepsItsOwnStoreAndSource(t *testing.T) {
	client := mustertest.Start(t, 1).Client()
	changed := make(chan catalog.Change, 100)
	services, err := catalog.Open(t.Context(), catalog.Config{
		Source:       ownSource{client},
		PingInterval: catalog.DefaultPingInterval, MinBackoff: catalog.DefaultMinBackoff, MaxBackoff: catalog.DefaultMaxBackoff,
		OnChange: func(c catalog.Change) { changed <- c },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer services.Close()
	await := func(what string, there bool) {
		t.Helper()
		deadline := time.After(30 * time.Second)
		for {
			select {
			case c := <-changed:
				if (c.New.Instance("default", "web", "h1-web") != nil) == there {
					return
				}
			case <-deadline:
				t.Fatalf("%s: never seen", what)
			}
		}
	}
	await("the empty registry", false)

	no := time.Duration(0)
	agent, err := registrar.Open(t.Context(), registrar.Config{
		Node:     registrar.NodeConfig{Name: "h1"},
		Drain:    registrar.DrainConfig{Delay: &no},
		Services: []registrar.ServiceConfig{{Name: "web", Ports: map[string]registrar.Port{"http": {Number: 8080, Proto: "tcp"}}}},
	}, registrar.Options{Store: ownStore{registrar.NewStore(client)}})
	if err != nil {
		t.Fatal(err)
	}
	await("the registration", true)
	if err := agent.Close(context.Background()); err != nil {
		t.Error(err)
	}
	await("its end", false)
}
