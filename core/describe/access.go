package describe

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// Auth describes a change of users or roles. It derives the action from the name of the request's
// field, so auth_user_grant_role becomes "user grant-role".
func Auth(r *pb.InternalRaftRequest) (d Description) {
	r.ProtoReflect().Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		name, ok := strings.CutPrefix(string(f.Name()), "auth_")
		if !ok || f.Message() == nil {
			return true
		}
		noun, verb, ok := strings.Cut(name, "_")
		if !ok {
			noun, verb = "auth", name
		}
		d = access(noun + " " + strings.ReplaceAll(verb, "_", "-"))
		d.add("", "change", string(f.Name()))
		d.addSubject(v.Message().Interface())
		return false
	})
	return d
}

func access(action string) Description { return Description{Kind: history.Access, Action: action} }

// add appends text to the detail, and name-value pairs to the log's fields.
func (d *Description) add(text string, fields ...any) {
	if d.Detail != "" && text != "" {
		d.Detail += " "
	}
	d.Detail += text
	d.Fields = append(d.Fields, fields...)
}

// addSubject adds the user, role and key range that a request refers to.
func (d *Description) addSubject(r any) {
	if m, ok := r.(interface{ GetName() string }); ok {
		d.add(m.GetName(), "name", m.GetName())
	}
	if m, ok := r.(interface{ GetUser() string }); ok {
		d.add(m.GetUser(), "user", m.GetUser())
	}
	if m, ok := r.(interface{ GetRole() string }); ok {
		d.add(m.GetRole(), "role", m.GetRole())
	}
	if m, ok := r.(interface{ GetPerm() *authpb.Permission }); ok {
		permission := m.GetPerm().GetPermType().String()
		d.add(strings.ToLower(permission), "permission", permission)
		r = m.GetPerm()
	}
	if m, ok := r.(interface {
		GetKey() []byte
		GetRangeEnd() []byte
	}); ok {
		d.add(keyRange(m.GetKey(), m.GetRangeEnd()), "key", string(m.GetKey()), "range-end", string(m.GetRangeEnd()))
	}
}

func keyRange(key, end []byte) string {
	if len(end) > 0 {
		return fmt.Sprintf("[%q, %q)", key, end)
	}
	return fmt.Sprintf("%q", key)
}

// Enrollment describes a change of tokens, identities, host groups or CAs.
func Enrollment(c *auth.Change) (d Description) {
	switch {
	case c.CreateToken != nil:
		return newToken(c.CreateToken)
	case c.RevokeToken != "":
		d = access("token revoke")
		d.add(c.RevokeToken, "token", c.RevokeToken)
	case c.Reinstate != nil:
		d = access("token reinstate")
		d.add(c.Reinstate.Token, "token", c.Reinstate.Token, "ttl", c.Reinstate.TTL)
	case c.SetRole != nil:
		d = access("role set")
		d.add(c.SetRole.Name)
		for _, p := range c.SetRole.Permissions {
			d.add(strings.ToLower(authpb.Permission_Type(p.Type).String()) + " " + keyRange(p.Key, p.End))
		}
	case c.Group != nil:
		return group(c.Group)
	case c.Redeem != nil:
		id := enroll.Identity{Kind: c.Redeem.Kind, Name: c.Redeem.Name}
		d = identity("enroll", id.User())
		d.add("with token " + c.Redeem.Token)
		d.Author = id.User()
		if id.Kind == enroll.Agent { // an autoscaler must not displace the changes of access
			d.Kind = history.Host
		}
	case c.Add != nil:
		d = identity("add", c.Add.User())
		d.addRights(c.Add.Rights)
	case c.Revoke != "":
		return identity("revoke", c.Revoke)
	case c.Free != nil:
		d = identity("free", c.Free.User)
		d.Kind = history.Host
	case c.SetTrust != nil && c.SetTrust.Reset:
		return access("pki reset")
	case c.SetTrust != nil:
		d = access("pki update")
		t := &c.SetTrust.Trust
		d.add(fmt.Sprint("generation ", t.Generation, " lifetime=", time.Duration(t.Lifetime)))
		d.addList("phase", string(t.Phase))
		d.addList("addresses", t.Addresses...)
	}
	return d
}

func identity(verb, user string) Description {
	d := access("identity " + verb)
	d.add(user, "user", user)
	if host, ok := strings.CutPrefix(user, string(enroll.Agent)+":"); ok {
		d.Hosts = []string{host}
	}
	return d
}

func newToken(t *auth.NewToken) Description {
	d, g := access("token create"), &t.Grant
	d.add(fmt.Sprintf("%s for %s", g.ID, g.Kind), "token", g.ID, "kind", g.Kind)
	d.add(g.Name, "name", g.Name, "group", g.Group, "roles", g.Roles, "services", g.Services, "ephemeral", g.Ephemeral)
	d.addRights(g.Rights)
	d.add("", "uses", g.Uses, "ttl", t.TTL)
	if g.Uses != 0 {
		d.add(fmt.Sprint("uses=", g.Uses))
	}
	if t.TTL != 0 {
		d.add(fmt.Sprint("ttl=", t.TTL))
	}
	return d
}

func group(c *enroll.GroupChange) Description {
	has := func(r enroll.Rights) bool {
		return len(slices.Concat(r.Roles, r.LocalRoles, r.Services))+len(r.UnixUsers) > 0
	}
	verb := "join"
	switch {
	case c.Delete:
		verb = "delete"
	case c.Replace:
		verb = "set"
	case c.Create:
		verb = "add"
	case has(c.Grant):
		verb = "grant"
	case has(c.Withdraw):
		verb = "withdraw"
	}

	d := access("host-group " + verb)
	d.add(c.Name, "group", c.Name, "deleted", c.Delete, "joined-hosts", c.Hosts, "joined-token", c.Token)
	d.addRights(c.Grant)
	if has(c.Withdraw) && verb != "withdraw" {
		d.add("without")
	}
	d.addRights(c.Withdraw)
	d.addList("hosts", c.Hosts...)
	d.addList("token", c.Token)
	d.Hosts = c.Hosts
	return d
}

func (d *Description) addRights(r enroll.Rights) {
	d.addList("group", r.Group)
	d.addList("roles", r.Roles...)
	d.addList("local-roles", r.LocalRoles...)
	d.addList("services", r.Services...)
	for _, u := range r.UnixUsers {
		d.addList("unix-user", u.Name)
		d.addRights(enroll.Rights{LocalRoles: u.Roles, Services: u.Services})
	}
}

func (d *Description) addList(name string, values ...string) {
	if list := strings.Join(values, ","); list != "" {
		d.add(name + "=" + list)
	}
}
