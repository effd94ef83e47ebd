package agent

import (
	"context"

	"github.com/musterhq/muster/internal/consuldef"
	"github.com/musterhq/muster/registrar/consul"
)

// maxCopyBytes limits the description of all that Consul's agent has.
const maxCopyBytes = 16 << 20

// copyKey marks the context of a copy from Consul. Like all that arrives on the control socket, it has the
// agent's own permissions.
type copyKey struct{}

func isCopy(ctx context.Context) bool { return ctx.Value(copyKey{}) != nil }

// serveCopies serves `muster from-consul copy`.
func (a *agent) serveCopies(api *consul.API) {
	apply := func(ctx context.Context, originals []consuldef.Original) (consuldef.CopyResult, error) {
		return api.Copy(context.WithValue(ctx, copyKey{}, true), originals)
	}
	a.control.Handle("POST /copy-consul", procedureUpTo(maxCopyBytes, apply))
}

func (a *agent) mayReadOrCopy(ctx context.Context, prefix string) error {
	if isCopy(ctx) {
		return nil
	}
	return a.callers.MayRead(ctx, prefix)
}

func (a *agent) mayRegisterOrCopy(ctx context.Context, key string) error {
	if isCopy(ctx) {
		return a.hostMayRegister(key)
	}
	return a.mayRegister(ctx, key)
}
