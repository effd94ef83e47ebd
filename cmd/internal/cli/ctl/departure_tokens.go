package ctl

import (
	"context"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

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
		after = afterDeparture(before)
	}
	v.reportTokens("Revoked", user, before, after)
}

// memberTokens holds the tokens of the administrator that a member keeps for itself.
type memberTokens struct {
	admin  string
	grants []enroll.Grant
}

// tokensOfMember returns the tokens whose creator is revoked with the named member.
func (v *invocation) tokensOfMember(ctx context.Context, name string) memberTokens {
	admin := enroll.User(enroll.Client, enroll.AdminOf(name))
	grants := v.tokensBy(ctx, admin)
	if len(grants) == 0 {
		return memberTokens{}
	}
	if id, _ := v.findIdentity(ctx, admin); id == nil || id.Token != "" {
		return memberTokens{}
	}
	return memberTokens{admin, grants}
}

// tokensOfMemberID is like tokensOfMember for a member's ID.
func (v *invocation) tokensOfMemberID(ctx context.Context, c pb.ClusterClient, id uint64) memberTokens {
	ctx, cancel := context.WithTimeout(ctx, optionalQueryTimeout)
	defer cancel()
	list, _ := call(ctx, v, c.MemberList, &pb.MemberListRequest{})
	for _, m := range list.GetMembers() {
		if m.GetID() == id {
			return v.tokensOfMember(ctx, m.GetName())
		}
	}
	return memberTokens{}
}

// reportMemberTokens is like reportTokensBy for a removed member. It does not ask again, because
// the leader revokes the administrator only at its next poll, and the endpoint may have stopped.
func (v *invocation) reportMemberTokens(t memberTokens) {
	v.reportTokens("The cluster now revokes", t.admin, t.grants, afterDeparture(t.grants))
}

// afterDeparture returns the tokens of a user as they are once that user is revoked or deleted.
func afterDeparture(grants []enroll.Grant) []enroll.Grant {
	grants = slices.Clone(grants)
	for i := range grants {
		if g := &grants[i]; g.Revoked == 0 && g.Used < g.Uses && auth.EndsWithCreator(g) {
			g.Revoked = time.Now().UnixNano()
		}
	}
	return grants
}

func (v *invocation) reportTokens(verb, user string, before, after []enroll.Grant) {
	wasUsable := map[string]bool{}
	for _, g := range before {
		wasUsable[g.ID] = g.IsUsable(time.Now().UnixNano())
	}
	ended := slices.DeleteFunc(slices.Clone(after), func(g enroll.Grant) bool {
		return g.Revoked == 0 || !wasUsable[g.ID]
	})
	if len(ended) > 0 {
		v.notef("%s these tokens, which %s created:\n", verb, user)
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
