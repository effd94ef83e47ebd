// Package describe, which may change in any release, says in words what a replicated command has
// done. The history, "muster backup log" and the member's log all use it.
//
// Descriptions are built from chosen fields, never from whole requests, so that a new secret field
// cannot leak.
package describe

import (
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

// A Description is zero for a command of no interest.
type Description struct {
	Action string // a phrase such as "put", "lease expire" or "user grant-role"
	Detail string // what the action applied to, apart from keys
	Fields []any  // the same as name-value pairs, under the names that the member's log has released

	Kind   history.Kind // empty for keys and leases
	Hosts  []string
	Author string // the user, if the command itself has authenticated it
}

// Effects holds what a command's body does not say.
type Effects struct {
	ChangedKeys  bool
	TxnSucceeded bool
	Leases       []machine.LeaseEffect
	Members      []membership.Member // before the command; if set, a member's name is added
}

// IsAdministrative reports whether the commands of a kind can have a description with a Kind.
func IsAdministrative(k machine.Kind) bool {
	switch k {
	case machine.Compact, machine.Alarm, machine.SetQuota, machine.RemoveQuota,
		machine.AuthChange, machine.Enrollment, machine.ConfChange:
		return true
	}
	return false
}

// Command describes a command that has been executed.
func Command(c machine.Command, e Effects) (d Description) {
	switch c.Kind {
	case machine.Put:
		d.Action = "put"
	case machine.DeleteRange:
		if e.ChangedKeys {
			d.Action = "delete"
		}
	case machine.Txn:
		if e.ChangedKeys && e.TxnSucceeded {
			d.Action, d.Detail = "txn", "then"
		} else if e.ChangedKeys {
			d.Action, d.Detail = "txn", "else"
		}
	case machine.Append:
		if e.ChangedKeys {
			d.Action = "append"
		}
	case machine.LeaseGrant, machine.LeaseRevoke, machine.LeaseExpire, machine.LeaseSuspect:
		d.Action, d.Detail = describeLeases(c.Kind, e.Leases)
	case machine.Compact:
		if r := new(pb.CompactionRequest); proto.Unmarshal(c.Body, r) == nil {
			return Description{
				Kind: history.Change, Action: "compact",
				Detail: fmt.Sprint("revision ", r.GetRevision()),
			}
		}
	case machine.Alarm:
		if action, detail := describeAlarm(c.Body); action != "" {
			return Description{Kind: history.Member, Action: action, Detail: detail}
		}
	case machine.SetQuota, machine.RemoveQuota:
		if action, detail := describeQuota(c); action != "" {
			return Description{Kind: history.Change, Action: action, Detail: detail}
		}
	case machine.AuthChange:
		if r := new(pb.InternalRaftRequest); proto.Unmarshal(c.Body, r) == nil {
			return Auth(r)
		}
	case machine.Enrollment:
		if change, err := auth.DecodeChange(c.Body); err == nil {
			return Enrollment(change)
		}
	case machine.ConfChange:
		if change, err := membership.UnmarshalChange(c.Body); err == nil {
			return describeMember(change, e.Members)
		}
	}
	return d
}

func describeMember(c membership.Change, members []membership.Member) Description {
	d := Description{Kind: history.Member, Action: "member " + string(c.Op), Detail: membership.FormatID(c.Member.ID)}
	d.add(strings.Join(c.Member.PeerURLs, " "))
	name := c.Member.Name
	if i := slices.IndexFunc(members, func(m membership.Member) bool { return m.ID == c.Member.ID }); i >= 0 {
		name = members[i].Name
	}
	if name != "" && members != nil {
		d.addList("name", name)
		d.Hosts = []string{name}
	}
	return d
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
