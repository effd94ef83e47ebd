package hub

import (
	"context"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// Local returns the Member of the gRPC server with which the hub is registered.
func Local(s v3rpc.Streams) Member { return local{s} }

type local struct{ v3rpc.Streams }

func (m local) Revision(ctx context.Context) (int64, error) {
	err := m.ReadBarrier(ctx)
	return m.View().KV.Rev(), err
}

func (m local) Auth() follow.Auth { return epochOf(m.View()) }

func (m local) Permit(ctx context.Context) (Permit, follow.Auth, error) {
	v := m.View()
	p, err := m.Streams.Permit(ctx, v)
	return p, epochOf(v), err
}

func epochOf(v *machine.View) follow.Auth {
	return follow.Auth{Enabled: v.Auth.Enabled, Revision: v.Auth.Revision}
}
