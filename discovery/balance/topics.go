package balance

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// maxIdle is how long a target without requests keeps its service pinned. The catalog follows the
// service for much longer after that.
const maxIdle = time.Hour

// maxPoll is the longest interval at which a waiting request checks the catalog, which does not
// signal its errors.
const maxPoll = 50 * time.Millisecond

var errNoResponse = errors.New("no member of the cluster responds")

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

// resolve returns the state of a target for one request. It waits for the registry and, under
// catalog.FollowUsed, subscribes to the service if necessary.
func (b *Balancer) resolve(ctx context.Context, of Target) (*target, error) {
	if err := b.awaitRegistry(ctx, nil); err != nil {
		return nil, err
	}
	t := b.target(of, false)
	if g, _ := t.state(); g.known || b.cfg.Follow != catalog.FollowUsed {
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

// awaitRegistry blocks until the registry has been read and ready, if not nil, returns true. It
// waits through an outage, but not if the cluster refuses the client.
func (b *Balancer) awaitRegistry(ctx context.Context, ready func() bool) error {
	backoff := retry.Backoff{First: time.Millisecond, Max: maxPoll}
	for b.catalog.Snapshot() == nil || ready != nil && !ready() {
		switch err := b.catalog.Err(); {
		case errors.Is(err, sdk.ErrPermissionDenied):
			return fmt.Errorf(
				"balance: cannot read the registry: %w: grant the user read permission for the prefix %s",
				err, registry.Prefix,
			)
		case errors.Is(err, sdk.ErrUnauthenticated), errors.Is(err, sdk.ErrClosed):
			return fmt.Errorf("balance: cannot read the registry: %w", err)
		case !retry.Sleep(ctx, backoff.Next()):
			return fmt.Errorf("balance: the registry has not been read yet: %w", context.Cause(ctx))
		}
	}
	return nil
}

// awaitService waits up to loadTimeout until the catalog knows the target's service.
func (b *Balancer) awaitService(ctx context.Context, t *target) error {
	if g, _ := t.state(); g.known {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, loadTimeout, errNoResponse)
	defer cancel()
	if err := b.awaitRegistry(ctx, nil); err != nil {
		return err
	}
	if _, err := b.catalog.Require(ctx, t.topic()); err != nil {
		return fmt.Errorf("balance: %w", err)
	}
	return nil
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
