package discovery_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

// A contest is an election whose nth candidate runs on the node hN.
type contest struct {
	*testing.T
	client *sdk.Client

	mu      sync.Mutex
	terms   []int // the leader of each term
	leading int   // 0 between terms
}

// runContest runs a test on the fake clock.
func runContest(t *testing.T, test func(*testing.T, *contest)) {
	synctest.Test(t, func(t *testing.T) { test(t, &contest{T: t, client: membertest.Open(t).Client(t)}) })
}

// join starts the nth candidate. If declared is set, it uses the option Candidate.
func (c *contest) join(n int, declared bool) {
	self := candidate("db", n)
	self.Node = fmt.Sprint("h", n)
	var opts []election.Option
	if declared {
		opts = append(opts, discovery.Candidate(c.client, self))
	}

	lead := func(ctx context.Context, l *election.Leadership) error {
		c.setLeader(n)
		defer c.setLeader(0)
		a, err := discovery.AnnounceLeader(ctx, l, self)
		if err != nil {
			return err
		}
		<-ctx.Done()
		return a.Close(ctx)
	}
	var running sync.WaitGroup
	c.Cleanup(running.Wait)
	running.Go(func() {
		err := election.Run(c.Context(), c.client, "db", nil, lead, opts...)
		if c.Context().Err() == nil {
			c.Errorf("candidate %d has given up: %v", n, err)
		}
	})
}

func (c *contest) setLeader(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n != 0 {
		if c.leading != 0 {
			c.Errorf("candidates %d and %d both lead", c.leading, n)
		}
		c.terms = append(c.terms, n)
	}
	c.leading = n
}

func (c *contest) drain(n int) {
	o := registry.Override{Admin: registry.AdminDrain}
	must.Have(registry.SetNodeOverride(c.Context(), c.client, fmt.Sprint("h", n), o, time.Hour))(c.T)
}

// settles checks that the election comes to rest after the given terms, with that many keys.
func (c *contest) settles(keys int64, terms ...int) {
	c.Helper()
	<-time.After(10 * time.Second)
	count := must.Have(c.client.Get(c.Context(), "db/", sdk.WithPrefix()))(c.T).Count
	c.mu.Lock()
	defer c.mu.Unlock()
	if count != keys || c.leading == 0 || !slices.Equal(c.terms, terms) {
		c.Fatalf("got the terms %v, leader %d and %d keys; want %v and %d keys", c.terms, c.leading, count, terms, keys)
	}
}

func TestADrainedLeaderYieldsOnlyToAnUndrainedCandidate(t *testing.T) {
	runContest(t, func(t *testing.T, c *contest) {
		c.join(1, false)
		c.drain(1)
		c.settles(1, 1)

		c.join(2, false)
		c.settles(1, 1, 2)
		c.drain(2)
		c.settles(1, 1, 2)

		must.Have(registry.EndNodeOverride(t.Context(), c.client, "h1", "", ""))(t)
		c.settles(1, 1, 2, 1)
		must.Have(registry.EndNodeOverride(t.Context(), c.client, "h2", "", ""))(t)
		c.settles(2, 1, 2, 1)

		ref := registry.Ref{NS: "default", Svc: "db", ID: "c1"}
		o := registry.Override{Admin: registry.AdminMaintenance}
		must.Have(registry.SetOverride(t.Context(), c.client, ref, o, time.Hour))(t)
		c.settles(1, 1, 2, 1, 2)
	})
}

func TestADrainedCandidateLeadsOnlyIfNobodyElseCan(t *testing.T) {
	runContest(t, func(t *testing.T, c *contest) {
		first := campaign(t, openSession(t, c.client, time.Minute), "db")
		c.drain(1)
		c.join(1, true)
		must.Do(t, first.Resign(t.Context()))
		c.settles(1, 1)

		c.drain(2)
		c.join(2, true)
		c.settles(1, 1)
		c.join(3, true)
		c.settles(1, 1, 3)

		c.join(4, true)
		c.settles(2, 1, 3)
		c.drain(4)
		c.settles(1, 1, 3)
	})
}

func TestADrainedLeaderDoesNotYieldToANestedElection(t *testing.T) {
	runContest(t, func(t *testing.T, c *contest) {
		c.join(1, false)
		c.settles(1, 1)
		nested := campaign(t, openSession(t, c.client, time.Minute), "db/shard")
		c.drain(1)
		c.join(2, false)
		c.settles(3, 1) // the second candidate would have to wait for the nested key

		must.Do(t, nested.Resign(t.Context()))
		c.settles(1, 1, 2)
	})
}
