package auth

import (
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// Records outlive their use, so that a machine that comes late is told why it is refused.
const (
	keepTokens  = 30 * 24 * time.Hour // after they expire
	keepRevoked = 90 * 24 * time.Hour
)

// prune drops old records. It reads both tables, so it runs when a token is created or an identity
// is revoked, and not for each enrollment.
func (e *enrollment) prune(now int64) {
	e.dropGrants(func(g *enroll.Grant) bool { return g.Expires <= now-int64(keepTokens) })
	e.dropRevoked(now-int64(keepRevoked), true)
}

// makeRoom drops every record that is kept only to explain a refusal, or to reserve a revoked name
// against newer tokens, or for a freed host to return to.
func (e *enrollment) makeRoom(now int64) {
	e.dropGrants(func(g *enroll.Grant) bool { return g.Expires <= now || !hasUses(g) })
	e.dropRevoked(now, false)
	e.dropIdentities(isFree)
}

// checkRoom returns an error unless another name can enroll. It drops records to that end.
func (e *enrollment) checkRoom(now int64) error {
	if len(e.identities) >= maxIdentities {
		e.makeRoom(now)
	}
	switch {
	case len(e.identities) >= maxIdentities:
		return refuse(enroll.LimitReached, "the cluster has %d identities, which is the limit: revoke unused ones with 'muster ctl identity revoke', and all older tokens with 'muster ctl token revoke'", maxIdentities)
	case e.lastNumber >= MaxIdentityNumber:
		return refuse(enroll.LimitReached, "the cluster has enrolled %d names, which is the limit: reuse a name from 'muster ctl identity list'", MaxIdentityNumber)
	}
	return nil
}

func (e *enrollment) dropGrants(drop func(*enroll.Grant) bool) {
	e.grants = editRows(&e.sum, e.grants, grantDigest, func(g *enroll.Grant) *enroll.Grant {
		if drop(g) {
			return nil
		}
		return g
	})
}

func (e *enrollment) dropIdentities(drop func(*enroll.Identity) bool) {
	e.identities = editRows(&e.sum, e.identities, identityDigest, func(id *enroll.Identity) *enroll.Identity {
		if drop(id) {
			return nil
		}
		return id
	})
}

// dropRevoked drops the identities that were revoked up to the given time. It keeps those whose
// record stops an older token from enrolling the name again. An expired token still counts, because
// the next leader's clock may be behind. If reserve is set, it also keeps those that stop a newer
// token without a name.
func (e *enrollment) dropRevoked(upTo int64, reserve bool) {
	type scope struct {
		kind enroll.Kind
		name string
	}
	oldest := map[scope]uint64{}
	for _, g := range e.grants {
		if serial, ok := oldest[scope{g.Kind, g.Name}]; hasUses(g) && (!ok || g.Serial < serial) {
			oldest[scope{g.Kind, g.Name}] = g.Serial
		}
	}
	fences := func(id *enroll.Identity, name string) bool {
		serial, ok := oldest[scope{id.Kind, name}]
		return ok && serial <= id.Fence
	}
	e.dropIdentities(func(id *enroll.Identity) bool {
		_, unnamed := oldest[scope{id.Kind, ""}]
		keep := id.Revoked == 0 || id.Revoked > upTo || reserve && unnamed && needsNamedToken(id) || fences(id, "") || fences(id, id.Name)
		return !keep
	})
}
