package v3rpc

import (
	"context"
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// addRemedy adds the commands for a grant to err, if that refuses keys to a Unix user without saying
// why. Only the member knows both the user and its host's group.
func (g *guard) addRemedy(ctx context.Context, m *method, err error) error {
	if err == nil || !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) || !namesKeys(m.full) {
		return err
	}

	user, _ := g.client(ctx)
	users := g.node.View().Auth
	if a, unknown := users.Access(user, users.Revision); unknown == nil && a.Host() != nil && a.Host().UnixUser != "" {
		return relayed.Denial(a.Host().AdviseRole())
	}
	return err
}

// namesKeys reports whether the requests of a method read or write keys.
func namesKeys(method string) bool {
	return strings.HasPrefix(method, "/etcdserverpb.KV/") && !strings.HasSuffix(method, "/Compact") ||
		strings.HasPrefix(method, "/"+musterpb.Sequence_ServiceDesc.ServiceName+"/")
}
