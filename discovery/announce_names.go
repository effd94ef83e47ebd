package discovery

import (
	"cmp"
	"context"
	"os"
	"strconv"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// fillID gives an instance its default ID. That does not depend on the node, so it is the same
// through any endpoint.
func fillID(in *registry.Instance) {
	host, _ := os.Hostname() // empty on failure
	if in.ID == "" && len(in.Endpoints) > 0 {
		in.ID = registry.HostLabel(host) + "-" + strconv.FormatUint(uint64(in.Endpoints[0].Port), 10)
	}
	if in.ID == "" && in.Worker {
		in.ID = registry.HostLabel(host)
	}
}

// fillNode gives an instance its default node. It waits through an outage until ctx ends.
func fillNode(ctx context.Context, c *sdk.Client, in *registry.Instance) error {
	if in.Node != "" {
		return nil
	}

	host, _ := os.Hostname() // empty on failure
	return retryTransient(ctx, func(ctx context.Context) error {
		agent, err := persist(ctx, c, func(ctx context.Context) (localnode.Agent, error) {
			return localnode.Ask(ctx, c.Conn())
		})
		if isTransientAtStart(err) || localnode.RefusalOf(err) != nil {
			return err
		}
		// The registration reports any other error that matters. Label also makes a name valid.
		in.Node = registry.Label(cmp.Or(agent.Node, registry.DefaultNode(host)))
		in.NodeAssumed = !agent.LocalRoles
		return nil
	})
}
