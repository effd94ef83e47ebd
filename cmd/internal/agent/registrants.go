package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// mayRegister is like callers.MayWrite, but also refuses a new instance of a service that an
// enrolled host may not register. The caller then gets the error, which the cluster would report
// only to the registrar. An instance that the registrar already has can still be changed or
// removed.
func (a *agent) mayRegister(ctx context.Context, key string) error {
	if err := a.callers.MayWrite(ctx, key); err != nil {
		return err
	}
	return a.hostMayRegister(ctx, key)
}

func (a *agent) hostMayRegister(ctx context.Context, key string) error {
	if a.identity == nil {
		return nil
	}
	rights := a.identity.Rights()
	host := keyspace.Host{Node: a.identity.Name(), Services: rights.Services, Group: rights.Group}
	host.UnixUser = authcache.UnixUserOf(ctx)
	err := host.CheckKey([]byte(key))
	if err == nil || slices.ContainsFunc(a.registrar.Services(), func(s registrar.Service) bool {
		return key == s.Instance.Ref().InstanceKey() || key == s.Instance.Ref().HealthKey()
	}) {
		return nil
	}
	return fmt.Errorf("%w: %w", sdk.ErrPermissionDenied, err)
}

// mayFollow returns nil if the user may read the service. It is called when the user has registered
// an alias check, which mirrors the health of that service.
func (a *agent) mayFollow(ctx context.Context, user string, service registry.Ref) error {
	for _, prefix := range []string{service.InstanceKey(), service.HealthKey()} {
		if err := a.callers.MayReadAs(ctx, user, prefix); err != nil {
			return err
		}
	}
	return nil
}
