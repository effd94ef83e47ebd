package issuer

import (
	"context"
	"path"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
)

func listHolders(_ context.Context, v *machine.View, role string) ([]enroll.Holder, error) {
	if role != "" && role != auth.Root && v.Auth.Role(role) == nil {
		return nil, fail(codes.NotFound, "the role %.80q does not exist: see 'muster ctl role list'", role)
	}
	return v.Auth.Holders(role, time.Now().UnixNano()), nil
}

func (i *Issuer) setRole(
	ctx context.Context, v *machine.View, r enroll.SetRequest[enroll.Role],
) (enroll.SetResponse[enroll.Role], error) {
	name, old := r.Want.Name, v.Auth.Role(r.Want.Name)
	isFull := old == nil && len(v.Auth.Roles()) >= auth.MaxUsers
	if isFull || len(name) > auth.MaxNameBytes || len(r.Want.Permissions) > auth.MaxPermissions {
		return enroll.SetResponse[enroll.Role]{}, fail(codes.InvalidArgument,
			"a cluster can have %d roles, each with %d permissions and a name of %d bytes",
			auth.MaxUsers, auth.MaxPermissions, auth.MaxNameBytes)
	}

	response, err := set(ctx, i, v, r, &auth.Change{SetRole: &r.Want}, func(next *auth.State) func(mvcc.Record) bool {
		holders := v.Auth.Holders(name, time.Now().UnixNano())
		isLocal := slices.ContainsFunc(holders, func(h enroll.Holder) bool {
			return len(h.LocalRoles)+len(h.UnixUsers) > 0
		})
		before, after := auth.Granted(old.GetKeyPermission()...), auth.Granted(next.Role(name).GetKeyPermission()...)
		return func(instance mvcc.Record) bool {
			// An agent needs no role for its own instances.
			mayNeedRole := len(holders) > 0 && (isLocal || !v.Auth.IsHostLease(instance.Lease()))
			return mayNeedRole && before.Write(instance.Key(), nil) == nil && after.Write(instance.Key(), nil) != nil
		}
	})
	if old != nil {
		response.Before = enroll.NewRole(name, old.GetKeyPermission())
	}
	return response, err
}

func (i *Issuer) setGroup(
	ctx context.Context, v *machine.View, r enroll.SetRequest[enroll.Rights],
) (enroll.SetResponse[enroll.Rights], error) {
	name, old := r.Want.Group, v.Auth.Group(r.Want.Group)
	change := &auth.Change{Group: &enroll.GroupChange{Name: name, Create: true, Replace: true, Grant: r.Want}}
	after := old
	response, err := set(ctx, i, v, r, change, func(next *auth.State) func(mvcc.Record) bool {
		after = next.Group(name)
		return func(instance mvcc.Record) bool {
			if old == nil || old.Losers(serviceOf(instance), *after) == nil {
				return false
			}
			node, _ := keyspace.Claims(instance.Value())
			host := v.Auth.Identity(enroll.User(enroll.Agent, node))
			return host != nil && host.Group == name
		}
	})
	response.Before, response.After = old, after
	return response, err
}

type setFunc[T enroll.Role | enroll.Rights] = func(
	context.Context, *machine.View, enroll.SetRequest[T],
) (enroll.SetResponse[T], error)

// asDryRun returns a function that reports what serve would do.
func asDryRun[T enroll.Role | enroll.Rights](serve setFunc[T]) setFunc[T] {
	return func(ctx context.Context, v *machine.View, r enroll.SetRequest[T]) (enroll.SetResponse[T], error) {
		r.DryRun = true
		return serve(ctx, v, r)
	}
}

// set tries a change on v, and then proposes it if r asks for that. Given the result, withdraws returns a
// function that reports whether an instance loses its permission.
func set[T enroll.Role | enroll.Rights](
	ctx context.Context, i *Issuer, v *machine.View, r enroll.SetRequest[T], c *auth.Change,
	withdraws func(next *auth.State) func(mvcc.Record) bool,
) (response enroll.SetResponse[T], _ error) {
	if err := i.checkLevel(ctx, c); err != nil {
		return response, err
	}

	// The trial runs as root, because an auditor may ask for it. A proposal is authorized as its caller.
	next, err := v.Auth.ApplyChange(c.Encode(), auth.Root, time.Now().UnixNano(), v.KV.Rev())
	if err != nil || next == v.Auth {
		return response, err
	}

	response.Changed = true
	isWithdrawn := withdraws(next)
	now, err := v.KV.At(v.KV.Rev())
	if err != nil {
		return response, err
	}
	for instance := range now.Live(interval.Prefix([]byte(keyspace.Instances))) {
		if isWithdrawn(instance) {
			response.Running = append(response.Running, serviceOf(instance))
		}
	}
	response.Running = sortedSet(response.Running)
	if r.DryRun || len(response.Running) > 0 && !r.Force {
		return response, nil
	}

	if err := i.propose(ctx, access.From(ctx), c); err != nil {
		return response, err
	}
	i.audit(ctx, "set a role or host group", "to", r.Want, "withdrawn-services", response.Running)
	return response, nil
}

// serviceOf returns the service of an instance, as NAMESPACE/SERVICE.
func serviceOf(instance mvcc.Record) string {
	return path.Dir(string(instance.Key()[len(keyspace.Instances):]))
}
