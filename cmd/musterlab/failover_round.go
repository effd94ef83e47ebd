package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

const (
	failoverPrefix = "failover/"

	// heartbeat is the default interval of both systems' heartbeats.
	heartbeat = 100 * time.Millisecond
)

// runRound fails the leader while clients call all members, and repairs it once the survivors'
// clients have recovered. It returns when the failed member serves its writer again.
func (c *failoverComparison) runRound(
	ctx context.Context, members []*serverProcess, inject fault, prefix string,
) (*failoverRound, error) {
	members, err := leaderLast(ctx, members)
	if err != nil {
		return nil, err
	}
	r := &failoverRound{survivors: len(members) - 1}
	leader := members[r.survivors]

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	clients, err := c.startClients(ctx, members, prefix)
	if err != nil {
		return nil, err
	}
	defer func() {
		cancel()
		<-clients.exited
	}()
	awaitSurvivors := func(since time.Time) error {
		return clients.await(func(calls []call) bool { return steadySince(calls, since, r.survivors) })
	}

	if err := awaitSurvivors(time.Time{}); err != nil {
		return nil, fmt.Errorf("wait for the clients' first calls: %w", err)
	}
	if now, err := leaderLast(ctx, members); err != nil || now[r.survivors] != leader {
		return nil, errors.Join(errors.New("the leader changed before the fault: use an idle machine"), err)
	}

	// The last round's member needs a heartbeat or two to reach all its peers. The random part
	// spreads the faults over the phases of the members' timers.
	retry.Sleep(ctx, heartbeat+rand.N(heartbeat))
	r.failedAt = time.Now()
	repair, err := inject(ctx, c.network, leader)
	if err != nil {
		return nil, err
	}
	if err := awaitSurvivors(time.Now()); err != nil {
		return nil, fmt.Errorf("wait for the clients to recover: %w", err)
	}

	if err := repair(); err != nil {
		return nil, err
	}
	repaired := time.Now()
	if err := clients.await(func(calls []call) bool { return wroteSince(calls, repaired, r.survivors) }); err != nil {
		return nil, fmt.Errorf("wait for the failed member to return: %w", err)
	}
	r.calls, err = clients.stop()
	return r, err
}
