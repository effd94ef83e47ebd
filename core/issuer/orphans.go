package issuer

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
)

// The state machine keeps the tokens of a user who is revoked or deleted, so members revoke those
// that end with their creator by separate commands (see auth.State.OrphanedTokens). The state alone
// shows which tokens these are, so a crash between the commands loses nothing:
//
//   - The member that ends a user's access revokes them before it answers. It looks for them after
//     the user has lost the right to create more.
//   - A member revokes them before it redeems a token, and before it gives a name to a new user or
//     client, who would otherwise pass for their creator.
//   - Every member looks for them at each poll. That covers a client whose key was replaced, and a
//     member that failed or runs an earlier release.

// RevokeTokensOf revokes the tokens that end with a user who has just been revoked or deleted. It
// only logs a failure, because the tokens can no longer be redeemed, and the next poll revokes
// them.
func (i *Issuer) RevokeTokensOf(ctx context.Context, user string) {
	if err := i.revokeOrphans(ctx, user); err != nil {
		i.log.Warn("the tokens of a revoked or deleted user will be revoked later", "user", user, "error", err)
	}
}

// BeforeNewUser revokes the tokens that a new user could inherit from an earlier one of its name.
func (i *Issuer) BeforeNewUser(ctx context.Context) error {
	if i.node.View().Auth.Trust() == nil && !i.Active() {
		return nil
	}
	if err := i.node.ReadBarrier(ctx); err != nil {
		return err
	}
	return i.revokeOrphans(ctx, "")
}

// pollOrphans revokes the orphaned tokens, if there are any and the cluster has a quorum.
func (i *Issuer) pollOrphans(ctx context.Context) {
	if len(i.node.View().Auth.OrphanedTokens("")) == 0 || i.catchUp(ctx) != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, decideTimeout)
	defer cancel()
	if err := i.revokeOrphans(ctx, ""); err != nil && !isTransient(err) {
		i.log.Warn("cannot revoke the tokens of a revoked or deleted user", "error", err)
	}
}

// revokeOrphans revokes the tokens that are orphaned in the member's view, which must be current.
func (i *Issuer) revokeOrphans(ctx context.Context, departed string) error {
	state, by := i.node.View().Auth, access.From(ctx)
	if departed == "" || state.CheckAdmin(by.User) != nil { // callers may end their own access
		by = asRoot
	}
	for _, id := range state.OrphanedTokens(departed) {
		g := i.node.View().Auth.Grant(id)
		if g == nil || g.Revoked != 0 { // another member was faster
			continue
		}
		if err := i.propose(ctx, by, &auth.Change{RevokeToken: id}); err != nil {
			return fmt.Errorf("cannot revoke the token %s, whose creator was revoked or deleted: %w", id, err)
		}
		i.log.Info("revoked an enrollment token, because its creator was revoked, replaced or deleted",
			"token", id, "creator", g.By)
	}
	return nil
}
