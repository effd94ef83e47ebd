package registrar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar/internal/aliases"
	"github.com/musterhq/muster/sdk"
)

// probeAlias runs an alias check, which mirrors the health of a target service. Services are
// treated as absent if the user who registered the check may not read them.
//
// The target may be a service's name or its ID. Users choose their IDs freely, so a match with the
// ID of another user's service is used only if nothing else matches the target.
func (r *Registrar) probeAlias(ctx context.Context, c registry.Check) probe.Result {
	select {
	case <-r.started: // until then, the target's source may not have defined it
	case <-ctx.Done():
		return unconfirmed(c.Target, ctx.Err())
	}
	user := fairshare.User(ctx)
	var matches, others []definition
	for _, d := range r.definitions() {
		byName := targetMatches(c.Target, &d.instance)
		if !byName && c.Target != d.instance.OriginalID && c.Target != d.instance.OriginalName {
			continue
		}
		switch err := r.permitAlias(ctx, user, registry.Ref{NS: d.instance.NS, Svc: d.instance.Svc}); {
		case errors.Is(err, sdk.ErrPermissionDenied):
		case err != nil:
			return unconfirmed(c.Target, err)
		case byName || d.registrant == "" || d.registrant == user:
			matches = append(matches, d)
		default:
			others = append(others, d)
		}
	}
	// In Consul's definitions the target is an ID, and the default ID is the service's name.
	otherID := func(d definition) bool { return cmp.Or(d.instance.OriginalID, d.instance.ID) != c.Target }
	if c.Consul {
		if exact := slices.DeleteFunc(slices.Clone(matches), otherID); len(exact) > 0 {
			matches = exact
		}
	}
	if len(matches) > 0 {
		return r.bestOf(ctx, c.Target, matches)
	}
	var res probe.Result
	found := false
	switch err := r.permitAlias(ctx, user, aliases.Service(c.Target)); {
	case errors.Is(err, sdk.ErrPermissionDenied):
		res = probe.Result{
			Status: registry.StatusCritical,
			Output: fmt.Sprintf(
				"the user who registered this check has no read permission for %s: grant that permission", c.Target,
			),
		}
	case err != nil:
		res = unconfirmed(c.Target, err)
	default:
		res, found = r.runProvided(ctx, c, "this host has no service "+c.Target)
	}
	if len(others) > 0 && (!found || res.NotFound || res.Undecided) {
		return r.bestOf(ctx, c.Target, others)
	}
	return res
}

func (r *Registrar) permitAlias(ctx context.Context, user string, service registry.Ref) error {
	if user == "" || r.mayFollow == nil {
		return nil
	}
	return r.mayFollow(ctx, user, service)
}

func unconfirmed(target string, err error) probe.Result {
	return probe.Result{Undecided: true, Output: fmt.Sprintf("%s can't be looked up: %v", target, err)}
}

// bestOf returns the best status among those of this host's instances that are not drained.
func (r *Registrar) bestOf(ctx context.Context, target string, defs []definition) probe.Result {
	res, allDrained := probe.Result{Status: registry.StatusCritical}, true
	for _, d := range defs {
		s := r.service(d)
		if r.isOutOnPurpose(ctx, &s) {
			continue
		}
		allDrained = false
		if status := s.Status(); status.Serving() && res.Status != registry.StatusPassing {
			res.Status = status
		}
		// An instance that is out of traffic stays so, whatever its checks will find.
		waiting, failed := false, s.heldBack
		for _, c := range s.Checks {
			waiting = waiting || !c.State.Decided || c.State.Provisional
			failed = failed || hasFailed(c.State)
			res.Answered = res.Answered || c.State.Answered
		}
		res.Undecided = res.Undecided || waiting && !failed
	}
	if allDrained {
		return probe.DrainedTarget(target)
	}
	res.Undecided = res.Undecided && !res.Status.Serving()
	res.Output = fmt.Sprintf("%s is %s", target, res.Status)
	return res
}

// targetMatches reports whether target, of the form SERVICE[.NAMESPACE][/ID], selects the instance.
func targetMatches(target string, in *registry.Instance) bool {
	service, id, one := strings.Cut(strings.ToLower(target), "/")
	named := service == in.Svc+"."+in.NS || service == in.Svc && in.NS == registry.DefaultNamespace
	return named && (!one || id == in.ID)
}
