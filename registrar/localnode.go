package registrar

import (
	"context"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/sdk"
)

// A hostAgent is the agent on this host through which the registrar connects, if there is one. Its
// name replaces a default node name in the records, but not in instance IDs or the lease file.
type hostAgent struct {
	conn grpc.ClientConnInterface // nil if the node's name was specified
	localnode.Agent
	// settled is set once a pass has succeeded after the question.
	settled bool
}

// findHostAgent updates rc.hostAgent. The agent may start after the registrar, and may get its
// local roles later still, so the question is repeated until a registration works.
func (rc *reconciler) findHostAgent(ctx context.Context) error {
	h := &rc.hostAgent
	if h.conn == nil || (h.settled && (h.Node == "" || len(rc.instances.rejections()) == 0)) {
		return nil
	}

	var found localnode.Agent
	err := rc.lease.call(ctx, func(ctx context.Context) (err error) {
		found, err = localnode.Ask(ctx, h.conn)
		return err
	})
	if sdk.IsTransient(err) || ctx.Err() != nil {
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
