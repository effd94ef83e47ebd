package replay

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A Revocation ended the access of an identity, or a token for several hosts. Replacing a client's
// key counts as one, with or without a token.
type Revocation struct {
	User, Token string // one of them is set
	Time        time.Time
	Replaced    bool // another key took the name of User
}

// Subject names what was revoked.
func (r Revocation) Subject() string { return cmp.Or(r.User, "token "+r.Token) }

// A Repetition is the result of [RepeatRevocations].
type Repetition struct {
	View     *machine.View
	Repeated []Revocation // those that changed the state, oldest first
	// Regained describes the access that View grants, although the cluster had ended it later. Keys,
	// users and passwords come first.
	Regained []string
}

// RepeatRevocations returns the state of res with the revocations that the archive holds from after
// that state. It omits those that the cluster refused, and what the removal of a member, the expiry
// of a host or a reset of the CAs has ended. Unless until is zero, it omits those after that time,
// so that a growing archive gives the same state again.
//
// It searches the later log of every timeline of the cluster, including those that follow a
// restore. Where the log has a gap, it reads the next base, which lists the revoked identities.
// Objects that it cannot use are reported as a [Progress.Note], because damage is a reason to
// restore an earlier moment.
func RepeatRevocations(
	ctx context.Context, v *vault.Vault, res Result, until time.Time, progress func(Progress),
) (Repetition, error) {
	out := Repetition{View: new(*res.View)}
	state := res.View.Auth // with all revocations, whatever their time
	if state.Trust() == nil && !state.Enabled {
		return out, nil
	}
	s := newRevocationSearch(&reader{vault: v, progress: progress}, res)
	defer s.finish()
	if err := s.run(ctx); err != nil {
		return out, fmt.Errorf("cannot search the archive for later revocations: %w", err)
	}
	slices.SortStableFunc(s.found, func(a, b Revocation) int { return a.Time.Compare(b.Time) })

	var regained findings
	for _, r := range s.found {
		if !isInEffect(state, r) {
			continue
		}
		var err error
		change := auth.Change{Revoke: r.User, RevokeToken: r.Token}
		state, err = state.ApplyChange(change.Encode(), auth.Root, r.Time.UnixNano(), res.View.KV.Rev())
		switch {
		case err != nil:
			return out, fmt.Errorf("cannot repeat the revocation of %s: %w", r.Subject(), err)
		case until.IsZero() || !r.Time.After(until):
			out.View.Auth, out.Repeated = state, append(out.Repeated, r)
		case r.Replaced:
			regained.addLoginf("the key of %s was replaced", r.User)
		default:
			regained.addLoginf("%s was revoked", r.Subject())
		}
	}
	for _, l := range s.newest {
		regained.compare(state, l.state)
	}
	out.Regained = regained.lines()
	return out, nil
}

// isInEffect reports whether a cluster that is restored from s would accept what r has ended. A
// restore drops the tokens that are not shared.
func isInEffect(s *auth.State, r Revocation) bool {
	if g := s.Grant(r.Token); g != nil {
		return g.Revoked == 0 && g.IsShared() && g.Used < g.Uses
	}
	id := s.Identity(r.User)
	// A member that has joined can only be removed.
	return id != nil && id.Revoked == 0 && (id.Kind != enroll.Member || id.Generation == 0)
}
