package balance

import (
	"context"
	"fmt"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
)

// maxIdle is how long a target without requests keeps its service pinned. The catalog follows the
// service for much longer after that.
const maxIdle = time.Hour

// topic returns the topic that covers the target in every data centre.
func (t Target) topic() catalog.Topic { return catalog.ServiceTopic(t.NS, t.Service) }

// parseTopics returns the topics of Config.Services.
func parseTopics(services []string) ([]catalog.Topic, error) {
	topics := make([]catalog.Topic, len(services))
	for i, s := range services {
		t, err := ParseTarget(s)
		if err != nil {
			return nil, fmt.Errorf("balance: Config.Services: %w", err)
		}
		topics[i] = t.topic()
	}
	return topics, nil
}

// resolve returns the state of a target for one request. Under catalog.FollowUsed, it first
// subscribes to the service if necessary.
func (b *Balancer) resolve(ctx context.Context, of Target) (*target, error) {
	if b.cfg.Follow != catalog.FollowUsed {
		return b.target(of, false), nil
	}
	if b.catalog.Snapshot() == nil {
		if _, err := b.catalog.WaitSynced(ctx); err != nil {
			return nil, fmt.Errorf("the registry has not been read yet: %w", context.Cause(ctx))
		}
	}
	t := b.target(of, false)
	if g, _ := t.state(); g.known {
		return t, nil
	}
	defer b.catalog.Pin(of.topic())() // until the target has read the service
	if err := b.awaitService(ctx, t); err != nil {
		return nil, err
	}
	t = b.target(of, false)
	if g, _ := t.state(); !g.known && t.unfollowed.Load() {
		return nil, fmt.Errorf("balance: %v is %w", of.topic(), catalog.ErrNotFollowed)
	}
	return t, nil
}

// awaitService waits up to loadTimeout until a partial catalog knows the target's service.
func (b *Balancer) awaitService(ctx context.Context, t *target) error {
	if b.cfg.Follow != catalog.FollowUsed {
		return nil
	}
	if g, _ := t.state(); g.known {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	if _, err := b.catalog.WaitSynced(ctx); err != nil {
		return fmt.Errorf("balance: the registry has not been read yet: %w", err)
	}
	if _, err := b.catalog.Require(ctx, t.topic()); err != nil {
		return fmt.Errorf("balance: %w", err)
	}
	return nil
}

// awaitKnown blocks until the target's endpoints are known or ctx is done.
func (t *target) awaitKnown(ctx context.Context) {
	for g, next := t.state(); !g.known; g, next = t.state() {
		select {
		case <-next:
		case <-ctx.Done():
			return
		}
	}
}

// release ends a use of a target that was asked for as long-lived.
func (b *Balancer) release(t *target) {
	b.mu.Lock()
	defer b.mu.Unlock()
	t.holders--
	b.dropIfUnusedLocked(t, time.Now())
}

// dropIfUnusedLocked removes a target of a partial catalog from the cache and unpins its service,
// if no resolver holds the target and it is idle or has no endpoints. A target whose requests may
// be waiting for the replicas of other data centres is kept.
func (b *Balancer) dropIfUnusedLocked(t *target, now time.Time) {
	if b.cfg.Follow != catalog.FollowUsed || t.holders > 0 {
		return
	}
	g, _ := t.state()
	if now.Sub(t.used) > maxIdle || len(g.endpoints) == 0 && (g.known || t.unfollowed.Load()) {
		delete(b.mu.targets, t.Target)
		t.unpin()
	}
}
