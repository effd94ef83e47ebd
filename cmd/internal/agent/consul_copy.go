package agent

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/cmd/internal/agent/fromconsul"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar/consul"
)

const (
	// maxCopyBytes limits the description of all that Consul's agent has.
	maxCopyBytes = 16 << 20
	// copyPart names the status entry of a running copy, which sends a request at least every copyGap.
	copyPart = "consul-copy"
	copyGap  = 5 * time.Second
)

// copyKey marks the context of a copy from Consul. Like all that arrives on the control socket, it has the
// agent's own permissions.
type copyKey struct{}

func isCopy(ctx context.Context) bool { return ctx.Value(copyKey{}) != nil }

// serveCopies serves `muster from-consul copy`.
func (a *agent) serveCopies(api *consul.API) {
	var last atomic.Int64 // the Unix time of the last request that others will follow
	a.report(func() partStatus {
		if time.Since(time.Unix(last.Load(), 0)) > copyGap {
			return partStatus{}
		}
		return partStatus{Name: copyPart, Summary: "running"}
	})

	apply := func(ctx context.Context, q fromconsul.CopyRequest) (consuldef.CopyResult, error) {
		if q.Following {
			last.Store(time.Now().Unix())
		}
		return api.Copy(context.WithValue(ctx, copyKey{}, true), q.Originals)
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
		return a.hostMayRegister(ctx, key)
	}
	return a.mayRegister(ctx, key)
}
