package registrar

import (
	"context"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// grantPoll is the longest backoff of a registrar that its host's agent refuses. Nothing tells it of
// a grant.
const grantPoll = 2 * time.Second

// A hostAgent is the agent on this host through which the registrar connects, if there is one. Its
// name replaces a default node name in the records, but not in instance IDs or the lease file.
type hostAgent struct {
	client *sdk.Client // nil if the node's name was specified
	localnode.Agent
	// settled is set once a pass has succeeded after the question.
	settled bool
}

// findHostAgent updates rc.hostAgent. The agent may start after the registrar, and may get its
// local roles later still, so the question is repeated until a registration works.
func (rc *reconciler) findHostAgent(ctx context.Context) error {
	h := &rc.hostAgent
	if h.client == nil {
		return nil
	}
	isAgent := h.Node != "" || registry.OnSocket(h.client)
	if h.settled && (!isAgent || len(rc.instances.rejections()) == 0) {
		return nil
	}

	var found localnode.Agent
	err := rc.lease.call(ctx, func(ctx context.Context) (err error) {
		found, err = localnode.Ask(ctx, h.client.Conn())
		return err
	})
	if sdk.IsTransient(err) || localnode.RefusalOf(err) != nil || ctx.Err() != nil {
		return err
	}
	if found.Node != "" { // the pass reports any other error that matters
		h.Agent = found
	}
	if h.LocalRoles {
		rc.lease.setOwner(h.Node)
	}
	return nil
}

// nameServices makes an agent's refusal name the command that allows the instances' services.
func nameServices[T any](err error, instances map[registry.Ref]T) error {
	var services []string
	for ref := range instances {
		services = append(services, hostrecord.ServiceName(ref.NS, ref.Svc))
	}
	slices.Sort(services)
	return localnode.NameServices(err, slices.Compact(services)...)
}
