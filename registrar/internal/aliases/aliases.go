// Package aliases determines which permissions are needed to follow the target of an alias check.
package aliases

import (
	"context"
	"strings"

	"github.com/musterhq/muster/discovery"
)

// Service returns the service that a target names in the registry. The result has no ID.
func Service(target string) discovery.Ref {
	name, _, _ := strings.Cut(strings.ToLower(target), "/")
	ns, svc, err := discovery.ParseService(name)
	if err != nil {
		ns, svc = discovery.DefaultNamespace, discovery.Label(name)
	}
	return discovery.Ref{NS: ns, Svc: svc}
}

// Permit returns nil if target is empty or the caller in ctx may read the service that target
// names. It is used when the user who registers a check is unknown, because the check's probes then
// cannot verify permissions later.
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
