package ctl

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

// tokensBy returns the tokens that a user has created. A cluster without enrollment has none.
func (v *invocation) tokensBy(ctx context.Context, user string) []enroll.Grant {
	grants, _ := queryOptional(ctx, v, enrolladmin.TokenList, enroll.Empty{})
	return slices.DeleteFunc(grants, func(g enroll.Grant) bool { return g.By != user })
}

// reportTokensBy lists the tokens that have ended with a revoked or deleted user, and those that
// remain. before is the result of tokensBy from before the user's departure.
func (v *invocation) reportTokensBy(ctx context.Context, user string, before []enroll.Grant) {
	after := v.tokensBy(ctx, user)
	if len(after) == 0 { // the caller may have ended its own access
		after = slices.DeleteFunc(slices.Clone(before), func(g enroll.Grant) bool {
			return auth.EndsWithCreator(&g) && g.Used == 0
		})
	}
	wasUsable := map[string]bool{}
	for _, g := range before {
		wasUsable[g.ID] = g.IsUsable(time.Now().UnixNano())
	}
	ended := slices.DeleteFunc(slices.Clone(after), func(g enroll.Grant) bool {
		return g.Revoked == 0 || !wasUsable[g.ID]
	})
	if len(ended) > 0 {
		v.notef("Revoked these tokens, which %s created:\n", user)
		v.noteTokens(ended)
	}
	v.warnOfTokens(user, after)
}

// warnOfTokensBy lists the tokens of a user who has lost the root role.
func (v *invocation) warnOfTokensBy(ctx context.Context, user string) {
	v.warnOfTokens(user, v.tokensBy(ctx, user))
}

// warnOfTokens lists those of a user's tokens that have been used, or still can be. The user may
// have kept them, or the identities that enrolled with them.
func (v *invocation) warnOfTokens(user string, grants []enroll.Grant) {
	grants = slices.DeleteFunc(grants, func(g enroll.Grant) bool {
		awaitsReinstatement := g.Suspended && g.Revoked == 0
		return g.Used == 0 && !g.IsUsable(time.Now().UnixNano()) && !awaitsReinstatement
	})
	if len(grants) > 0 {
		v.notef("Warning: %s created these tokens, which remain in effect or have been used:\n", user)
		v.noteTokens(grants)
		v.notef("Revoke an active one with 'muster ctl token revoke ID'. " +
			"'muster ctl identity list --token ID' shows who has enrolled with one.\n")
	}
}

func (v *invocation) noteTokens(grants []enroll.Grant) {
	var r tokensResult
	for i := range grants {
		r.Tokens = append(r.Tokens, newTokenRow(&grants[i], time.Now()))
	}
	_, rows := r.table()
	for _, row := range rows {
		v.notef("  %s\n", strings.Join(row[:len(row)-1], ", ")) // the last column is the creator
	}
}
