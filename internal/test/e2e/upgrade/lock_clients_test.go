package upgrade

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
	"github.com/musterhq/muster/sdk"
)

// A claim names a lock or an election. Its verb is "lock" or "elect".
type claim struct{ verb, name string }

// An acquireFunc waits until its client holds a lock or leads an election.
type acquireFunc func(context.Context, claim) (release func() error, err error)

func acquireInGo(client *sdk.Client) acquireFunc {
	return func(ctx context.Context, c claim) (func() error, error) {
		s, err := sdk.NewSession(ctx, client)
		if err != nil {
			return nil, err
		}
		if c.verb == "lock" {
			_, err = lock.NewMutex(s, c.name).Lock(ctx)
		} else {
			_, err = election.New(s, c.name).Campaign(ctx, []byte("value"))
		}
		return func() error { return s.Close(ctx) }, err
	}
}

func acquireWithEtcd(client *clientv3.Client) acquireFunc {
	return func(ctx context.Context, c claim) (func() error, error) {
		s, err := concurrency.NewSession(client, concurrency.WithContext(ctx))
		if err != nil {
			return nil, err
		}
		if c.verb == "lock" {
			return s.Close, concurrency.NewMutex(s, c.name).Lock(ctx)
		}
		return s.Close, concurrency.NewElection(s, c.name).Campaign(ctx, "value")
	}
}

func acquireByService(client *clientv3.Client) acquireFunc {
	locks := v3lockpb.NewLockClient(client.ActiveConnection())
	elections := v3electionpb.NewElectionClient(client.ActiveConnection())
	return func(ctx context.Context, c claim) (func() error, error) {
		lease, err := client.Grant(ctx, 60)
		if err != nil {
			return nil, err
		}
		if c.verb == "lock" {
			r, err := locks.Lock(ctx, &v3lockpb.LockRequest{Name: []byte(c.name), Lease: int64(lease.ID)})
			return func() error {
				_, err := locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: r.GetKey()})
				return err
			}, err
		}
		r, err := elections.Campaign(ctx, &v3electionpb.CampaignRequest{Name: []byte(c.name), Lease: int64(lease.ID)})
		return func() error {
			_, err := elections.Resign(ctx, &v3electionpb.ResignRequest{Leader: r.GetLeader()})
			return err
		}, err
	}
}

func acquireByCommand(path string, flags ...string) acquireFunc {
	return func(ctx context.Context, c claim) (func() error, error) {
		args := slices.Concat(flags, []string{"--dial-timeout=20s", c.verb, c.name})
		if c.verb == "elect" {
			args = append(args, "value")
		}
		p, err := program.Start(program.NewOutput(), "", nil, path, args...)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, p.Kill)
		// A holder prints its key at the start of a line. A warning may quote the key of another.
		key := regexp.MustCompile("(?m)^" + regexp.QuoteMeta(c.name))
		for !key.MatchString(p.Log()) {
			if p.ExitsWithin(2 * time.Millisecond) {
				return nil, errors.New(p.Log())
			}
		}
		return func() error { return p.Cmd.Process.Signal(os.Interrupt) }, nil
	}
}

func acquireOverHTTP(base string) acquireFunc {
	routes := map[string]string{"lock": "/v1/locks/", "elect": "/v1/elections/"}
	return func(ctx context.Context, c claim) (func() error, error) {
		q, err := http.NewRequestWithContext(ctx, http.MethodPost, base+routes[c.verb]+url.PathEscape(c.name), nil)
		if err != nil {
			return nil, err
		}
		q.Header.Set("Accept", "text/event-stream")
		r, err := http.DefaultClient.Do(q)
		if err != nil {
			return nil, err
		}
		if r.StatusCode != http.StatusOK {
			return nil, errors.Join(errors.New(r.Status), r.Body.Close())
		}
		return r.Body.Close, nil
	}
}
