package ctl

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

// The functions in this file describe the access that outlasts a departure. Call them before it, because it
// may end the caller's own access. They return nothing if the cluster does not answer.

// rootAccessAfter describes what a departing user may have kept, if it has the root role.
func (v *invocation) rootAccessAfter(ctx context.Context, user string) string {
	admins, _ := queryOptional(ctx, v, enrolladmin.RoleHolders, rootRole)
	if !slices.ContainsFunc(admins, func(h enroll.Holder) bool { return h.Name == user }) {
		return ""
	}
	return v.rootAccessAfterAdmin(ctx, user)
}

func (v *invocation) rootAccessAfterAdmin(ctx context.Context, user string) string {
	status, _ := queryOptional(ctx, v, enrolladmin.TrustStatus, enroll.Empty{})
	ids := v.clientsAndMembers(ctx)
	var text string
	if admin, first := enroll.FindAdminProfile(ids); admin != nil && admin.User() != user {
		text = describeAdminProfile(admin, first)
	}
	for _, id := range ids {
		if id.IsAdmin() && id.Token == "" && id.Name != enroll.AdminName && id.User() != user {
			text += fmt.Sprintf("Warning: the admin profile of %[1]s may have been copied. "+
				"Its member writes a new one after\n  muster ctl identity revoke %[1]s\n", id.User())
		}
	}
	return text + describeExport(&status.Trust)
}

// rootAccessAfterMember describes what the machine of a removed member may hold. It returns "" unless the
// cluster issues its own certificates.
func (v *invocation) rootAccessAfterMember(ctx context.Context, id uint64) string {
	status, err := queryOptional(ctx, v, enrolladmin.TrustStatus, enroll.Empty{})
	if err != nil || status.Trust.Generation == 0 {
		return ""
	}
	text := adviceRemovedMember + describeExport(&status.Trust)
	admin, first := enroll.FindAdminProfile(v.clientsAndMembers(ctx))
	list, _ := call(ctx, v, pb.NewClusterClient(v.client.Conn()).MemberList, &pb.MemberListRequest{})
	stays := first != nil && first.Token == "" && slices.ContainsFunc(list.GetMembers(), func(m *pb.Member) bool {
		return m.GetName() == first.Name && m.GetID() != id
	})
	if admin != nil && !stays {
		text += describeAdminProfile(admin, first)
	}
	return text
}

func (v *invocation) clientsAndMembers(ctx context.Context) (ids []*enroll.Identity) {
	for _, kind := range []enroll.Kind{enroll.Client, enroll.Member} {
		list, _ := v.identities(ctx, enroll.User(kind, ""))
		for i := range list {
			ids = append(ids, &list[i])
		}
	}
	return ids
}

func describeAdminProfile(admin, first *enroll.Identity) string {
	writer := "a member"
	if first != nil {
		writer = "the first member"
	}
	return fmt.Sprintf(`Warning: the admin profile that %s wrote, and any copy, keeps root access even with new CAs.
Once another administrator has enrolled ('token create --for client --role root'), end that with
  muster ctl identity revoke %s
`, writer, admin.User())
}

func describeExport(t *enroll.Trust) string {
	if t.Exported == 0 {
		return ""
	}
	return fmt.Sprintf(`Warning: the CA keys were exported, last at %s.
An export and its passphrase give root access until
  muster ctl pki rotate
`, localTime("", fromNanos(t.Exported)))
}

// tokensWithRole describes the tokens with which an identity could get a role again.
func (v *invocation) tokensWithRole(ctx context.Context, user, role string) (text string) {
	if _, _, ok := enroll.ParseUser(user); !ok {
		return ""
	}
	id, _ := v.findIdentity(ctx, user)
	grants, _ := queryOptional(ctx, v, enrolladmin.TokenList, enroll.Empty{})
	for _, g := range grants {
		isOwn := id != nil && (g.ID == id.Token || enroll.User(g.Kind, g.Name) == user)
		if isOwn && g.IsUsable(time.Now().UnixNano()) && slices.Contains(g.Roles, role) {
			text += "Warning: a token of this identity still grants the role. To end that, run\n" +
				"  muster ctl token revoke " + g.ID + "\n"
		}
	}
	return text
}
