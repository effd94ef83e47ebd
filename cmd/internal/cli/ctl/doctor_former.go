package ctl

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
)

// findFormer returns a cluster that still runs although the command's profile has replaced its
// profile, or nil. That happens if a member starts with --init and an empty disk before the others.
func (x examiner) findFormer(ctx context.Context) *doctor.Former {
	if x.g.profile == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, x.g.dialTimeout)
	defer cancel()
	var addresses []string
	var owners []*profile.Profile
	for _, old := range x.g.profile.Predecessors() {
		for _, address := range exchange.Addresses(old.Endpoints()) {
			addresses, owners = append(addresses, address), append(owners, old)
		}
	}
	candidates := make([]doctor.Former, len(addresses))
	inParallel(addresses, func(i int, address string) {
		if old := owners[i]; x.isFormerMember(ctx, old, address) {
			candidates[i] = doctor.Former{
				Endpoint: address, Profile: profile.Name(old.Dir()), Dir: old.Dir(), CurrentDir: x.g.profile.Dir(),
			}
		}
	})

	if i := slices.IndexFunc(candidates, func(f doctor.Former) bool { return f.Endpoint != "" }); i >= 0 {
		return &candidates[i]
	}
	return nil
}

// isFormerMember reports whether the server at address proves to be a member of old's cluster, and
// not of the examined one. It does not present old's certificate, and does not renew it.
func (x examiner) isFormerMember(ctx context.Context, old *profile.Profile, address string) bool {
	chain, err := exchange.Probe(ctx, address)
	if err != nil || !old.Verifies(chain) {
		return false
	}
	if !x.g.profile.Verifies(chain) {
		return true
	}

	// A restored cluster has the CAs of the original.
	st, err := x.localStatus(ctx, x.statuses, "https://"+address)
	return err == nil && st.GetHeader().GetClusterId() != x.cluster
}

// predecessorAdvice returns how to use a profile that was moved aside, if that verifies the member at
// one of the command's endpoints and the command's own profile does not. Otherwise it returns "".
func (g *globals) predecessorAdvice(ctx context.Context) string {
	if g.profile == nil {
		return ""
	}
	previous := g.profile.Predecessors()
	if len(previous) == 0 {
		return ""
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	addresses := exchange.Addresses(g.endpoints)
	advice := make([]string, len(addresses))
	inParallel(addresses, func(i int, address string) {
		chain, err := exchange.Probe(ctx, address)
		if err != nil || g.profile.Verifies(chain) {
			return
		}
		n := slices.IndexFunc(previous, func(old *profile.Profile) bool { return old.Verifies(chain) })
		if n < 0 {
			return
		}
		old, word := previous[n].Dir(), termescape.ShellWord
		advice[i] = fmt.Sprintf("the member at %s belongs to the cluster of a profile that was moved aside: "+
			"use that with %s, or put it back with %s", address,
			termescape.Command("muster ctl --profile %s member list", word(profile.Name(old))),
			termescape.Command("mv %[1]s %[2]s && mv %[3]s %[1]s",
				word(g.profile.Dir()), word(old+".replaced"), word(old)))
	})
	return cmp.Or(advice...)
}
