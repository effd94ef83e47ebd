// Package aliases determines which permissions a user needs to read the health of an alias check's
// target.
package aliases

import (
	"context"
	"strings"

	"github.com/musterhq/muster/internal/registry"
)

// Service returns the registry service that the target of an alias check refers to. The ID field of
// the result is empty.
func Service(target string) registry.Ref {
	name, _, _ := strings.Cut(strings.ToLower(target), "/")
	ns, svc, err := registry.ParseService(name)
	if err != nil {
		ns, svc = registry.DefaultNamespace, registry.Label(name)
	}
	return registry.Ref{NS: ns, Svc: svc}
}

// Permit checks that the caller in ctx may read the service that an alias check targets. It returns
// nil if target is empty. Use it when the user who registers the check is unknown, because the
// check's probes then cannot verify permissions later.
func Permit(ctx context.Context, mayRead func(context.Context, string) error, target string) error {
	if target == "" {
		return nil
	}
	service := Service(target)
	if err := mayRead(ctx, service.InstanceKey()); err != nil {
		return err
	}
	return mayRead(ctx, service.HealthKey())
}
