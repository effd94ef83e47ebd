package agent

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

// contactTimeout limits each attempt of a firstContact. It leaves time for a slow login.
const contactTimeout = 10 * time.Second

// A firstContact keeps a Kubernetes node's agent unready until its cluster has answered this process
// once. A DaemonSet's rollout then stops at the first agent with a wrong endpoint or credential,
// whereas a later outage leaves all agents ready. It is safe for concurrent use.
type firstContact struct {
	made atomic.Bool
	err  atomic.Pointer[error] // of the last failed attempt
}

// await returns when the cluster has answered, or ctx is done.
func (c *firstContact) await(ctx context.Context, client *sdk.Client, node string) {
	for backoff := retry.Jittered(100*time.Millisecond, 2*time.Second); ctx.Err() == nil; backoff.Wait(ctx) {
		err := readAuthenticated(ctx, client, node)
		if err == nil {
			c.made.Store(true)
			return
		}
		c.err.Store(&err)
	}
}

// readAuthenticated makes a read that needs valid credentials. The client's binding rejects the
// answers of other clusters.
func readAuthenticated(ctx context.Context, client *sdk.Client, node string) error {
	ctx, cancel := context.WithTimeout(ctx, contactTimeout)
	defer cancel()
	_, err := client.Get(ctx, hostrecord.HostKey(node))
	if errors.Is(err, sdk.ErrPermissionDenied) {
		// An agent works without that right, but an unknown user gets the same error. An empty
		// transaction needs only a known user.
		_, err = client.Txn(ctx, sdk.Txn{})
	}
	return err
}

// addTo makes s unready until the cluster has answered.
func (c *firstContact) addTo(s *partStatus) {
	const unanswered = "the cluster has not answered since the agent started"
	switch err := c.err.Load(); {
	case c.made.Load():
	case err == nil:
		s.Unready = unanswered
	default:
		s.addProblemFrom(causeConnection, true, "%s: %v: check the endpoints and credentials", unanswered, *err)
	}
}
