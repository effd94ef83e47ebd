package replay

import (
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A Change is a command that changed the cluster's keys, leases, accounts, limits or members.
type Change struct {
	Timeline string
	// Revision is the store's revision after the change. Only a change of keys raises it.
	Revision int64
	// Time is the leader's time. It decreases only by more than [moment.Skew], after a clock was
	// wrong; smaller steps back are levelled.
	Time time.Time
	User string // empty without authentication, and for the cluster's own commands
	// Action is a phrase such as "put", "lease expire" or "user grant-role".
	Action string
	// Detail names what the action applied to, apart from keys. It holds no secret and no value.
	Detail string
	// Events are the changes of keys. They alias the replay's memory.
	Events []mvcc.Event
}

// describe returns the action and the detail of a command that m has just executed, and which had
// the given effects. The action is empty if the command is of no interest.
//
// Details are built from chosen fields, never from whole requests, so that a new secret field
// cannot leak.
func describe(c machine.Command, m *machine.Machine, events []mvcc.Event, leases []machine.LeaseEffect) (action, detail string) {
	switch c.Kind {
	case machine.Put:
		return "put", ""
	case machine.DeleteRange:
		if len(events) > 0 {
			return "delete", ""
		}
	case machine.Txn:
		if len(events) > 0 && m.TxnSucceeded() {
			return "txn", "then"
		} else if len(events) > 0 {
			return "txn", "else"
		}
	case machine.LeaseGrant, machine.LeaseRevoke, machine.LeaseExpire, machine.LeaseSuspect:
		return describeLeases(c.Kind, leases)
	case machine.Compact:
		if r := new(pb.CompactionRequest); proto.Unmarshal(c.Body, r) == nil {
			return "compact", fmt.Sprint("revision ", r.GetRevision())
		}
	case machine.Alarm:
		return describeAlarm(c.Body)
	case machine.SetQuota, machine.RemoveQuota:
		return describeQuota(c)
	case machine.AuthChange:
		return describeAuth(c.Body)
	case machine.Enrollment:
		return describeEnrollment(c.Body)
	case machine.ConfChange:
		if change, err := membership.UnmarshalChange(c.Body); err == nil {
			words := append([]string{membership.FormatID(change.Member.ID)}, change.Member.PeerURLs...)
			return "member " + string(change.Op), strings.Join(words, " ")
		}
	}
	return "", ""
}

func describeLeases(kind machine.Kind, leases []machine.LeaseEffect) (action, detail string) {
	if len(leases) == 0 {
		return "", ""
	}
	ids := make([]string, len(leases))
	for i, l := range leases {
		ids[i] = fmt.Sprintf("%016x", uint64(l.ID))
	}
	detail = strings.Join(ids, " ")
	switch {
	case kind == machine.LeaseGrant:
		return "lease grant", fmt.Sprintf("%s ttl %ds", detail, leases[0].TTL)
	case kind == machine.LeaseRevoke:
		return "lease revoke", detail
	case kind == machine.LeaseExpire:
		return "lease expire", detail
	case leases[0].Until != 0:
		return "lease suspect", detail
	}
	return "lease recover", detail
}

func describeAlarm(body []byte) (action, detail string) {
	r := new(pb.AlarmRequest)
	if proto.Unmarshal(body, r) != nil || r.GetAction() == pb.AlarmRequest_GET {
		return "", ""
	}
	return "alarm " + strings.ToLower(r.GetAction().String()), machine.AlarmName(r.GetAlarm())
}

func describeQuota(c machine.Command) (action, detail string) {
	q, err := machine.ParseQuota(c.Body)
	if err != nil {
		return "", ""
	}
	if c.Kind == machine.RemoveQuota {
		return "quota remove", q.Prefix
	}
	limit := func(unit string, n int64) string {
		switch {
		case n == machine.Unlimited:
			return " " + unit + " unlimited"
		case n < 0: // unchanged
			return ""
		}
		return fmt.Sprintf(" %s %d", unit, n)
	}
	detail = q.Prefix + limit("bytes", q.Limit.Bytes) + limit("keys", q.Limit.Keys)
	return "quota set", detail
}

// describeAuth derives the action from the name of the request's field, so auth_user_grant_role
// becomes "user grant-role".
func describeAuth(body []byte) (action, detail string) {
	r := new(pb.InternalRaftRequest)
	if proto.Unmarshal(body, r) != nil {
		return "", ""
	}
	r.ProtoReflect().Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		name, ok := strings.CutPrefix(string(f.Name()), "auth_")
		if !ok || f.Message() == nil {
			return true
		}
		noun, verb, ok := strings.Cut(name, "_")
		if !ok {
			noun, verb = "auth", name
		}
		action, detail = noun+" "+strings.ReplaceAll(verb, "_", "-"), authSubject(v.Message().Interface())
		return false
	})
	return action, detail
}

// authSubject returns the user, role and key range that a request refers to.
func authSubject(r any) string {
	var words []string
	if m, ok := r.(interface{ GetName() string }); ok {
		words = append(words, m.GetName())
	}
	if m, ok := r.(interface{ GetUser() string }); ok {
		words = append(words, m.GetUser())
	}
	if m, ok := r.(interface{ GetRole() string }); ok {
		words = append(words, m.GetRole())
	}
	if m, ok := r.(interface{ GetPerm() *authpb.Permission }); ok {
		words = append(words, strings.ToLower(m.GetPerm().GetPermType().String()))
		r = m.GetPerm()
	}
	if m, ok := r.(interface {
		GetKey() []byte
		GetRangeEnd() []byte
	}); ok && len(m.GetRangeEnd()) > 0 {
		words = append(words, fmt.Sprintf("[%q, %q)", m.GetKey(), m.GetRangeEnd()))
	} else if ok {
		words = append(words, fmt.Sprintf("%q", m.GetKey()))
	}
	return strings.Join(words, " ")
}

func describeEnrollment(body []byte) (action, detail string) {
	c, err := auth.DecodeChange(body)
	switch {
	case err != nil:
	case c.CreateToken != nil:
		g := c.CreateToken.Grant
		return "token create", strings.TrimSpace(fmt.Sprintf("%s for %s %s", g.ID, g.Kind, g.Name))
	case c.RevokeToken != "":
		return "token revoke", c.RevokeToken
	case c.Reinstate != nil:
		return "token reinstate", c.Reinstate.Token
	case c.SetRole != nil:
		return "role set", c.SetRole.Name
	case c.Group != nil:
		return "host-group change", c.Group.Name
	case c.Redeem != nil:
		id := enroll.Identity{Kind: c.Redeem.Kind, Name: c.Redeem.Name}
		return "identity enroll", id.User() + " with token " + c.Redeem.Token
	case c.Add != nil:
		return "identity add", c.Add.User()
	case c.Revoke != "":
		return "identity revoke", c.Revoke
	case c.SetTrust != nil && c.SetTrust.Reset:
		return "pki reset", ""
	case c.SetTrust != nil:
		return "pki update", fmt.Sprint("generation ", c.SetTrust.Trust.Generation)
	}
	return "", ""
}
