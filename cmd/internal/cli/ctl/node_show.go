package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/checkreason"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/sdk"
)

func nodeShowCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "show NODE",
		Short: "Show a host's state, address, release, problems and instances",
		Long: `Show a host's state, address, release, last contact and services, the problems that its agent
reports, and its instances. Unknown values are omitted. 'explain node' shows the host's history.
An auditor, or a user with the root role, also sees the identity of an enrolled host.`,
		Example: `  muster ctl node show h12
  muster ctl node show h12 -w json`,
		RunE: g.runForResult(nodeResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 || args[0] == "" {
				return nil, badArgs("node show needs one argument, the node's name")
			}
			limited, client, err := v.openLimited(ctx)
			if err != nil {
				return nil, err
			}
			node := consulnode.StoredName(args[0])
			r, err := v.showNode(limited, client, node)
			if in := v.withoutQuorum(ctx, err); in != nil {
				r, err = v.lastKnownNode(ctx, in, node)
			}
			return r, err
		}),
	}
}

// hostIdentity returns the identity of a host. It returns nil if the host is not enrolled, or if the
// identity cannot be read, as by a user without the root role.
func (v *invocation) hostIdentity(ctx context.Context, node string) *enroll.Identity {
	ctx, cancel := context.WithTimeout(ctx, optionalQueryTimeout)
	defer cancel()
	id, err := v.findIdentity(ctx, enroll.User(enroll.Agent, node))
	if err != nil {
		return nil
	}
	return id
}

func (v *invocation) showNode(ctx context.Context, c *sdk.Client, name string) (nodeResult, error) {
	in, err := readHosts(ctx, c, name)
	if err != nil {
		return nodeResult{}, err
	}
	r := nodeResult{Revision: in.rev, Missing: []string{}}
	if in.recordsErr != nil {
		r.Missing = append(r.Missing, "you may not read the host records under "+hostrecord.HostPrefix)
	}
	if in.instancesErr != nil {
		r.Missing = append(
			r.Missing,
			"listing the instances with their health and overrides needs read permission for the whole prefix "+
				registry.Prefix,
		)
	}
	if id := v.hostIdentity(ctx, name); id != nil {
		r.Identity, in.Identity = new(newIdentityRow(id)), func(string) *enroll.Identity { return id }
	}
	h, ok := in.Get(name)
	if !ok && len(r.Missing) > 0 {
		return r, &failure{code: exitError, text: fmt.Sprintf("cannot tell whether there is a host %q: %s", name, r.Missing[0]), hint: "ask root for a role that may read that prefix"}
	} else if !ok {
		return r, &failure{code: exitError, text: fmt.Sprintf("there is no host %q", name), hint: "'node list --all' shows the hosts, and 'explain node' shows whether a host was forgotten"}
	}
	override, err := c.Get(ctx, registry.NodeOverrideKey(name), sdk.WithRev(in.rev))
	if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
		return r, err
	}
	stored, _ := override.First()
	r.Host, r.Instances = h.Summarize(stored.Value), in.Describe(&h)
	r.Host.State = shownState(&h)
	if h.State == hostrecord.Up && h.Lease != 0 {
		// The last contact is optional, so a failed query only leaves it out.
		if lease, err := c.TimeToLive(ctx, h.Lease, false); err == nil {
			r.Host.LastContact = hosts.LastContact(time.Now(), int64(lease.Granted.Seconds()), int64(lease.Remaining.Seconds()))
		}
	}
	return r, nil
}

type nodeResult struct {
	Revision  int64            `json:"revision"`
	Host      hosts.Summary    `json:"host"`
	Instances []hosts.Instance `json:"instances"`
	Missing   []string         `json:"missing"` // what the user may not read
	Identity  *identityRow     `json:"identity,omitempty"`
}

func (r nodeResult) table() (header []string, rows [][]string) {
	return []string{"property", "value"}, r.rows()
}

// rows returns one row for each known property of the host, and one for each instance.
func (r nodeResult) rows() (rows [][]string) {
	add := func(label, value string) {
		if value != "" {
			rows = append(rows, []string{label, value})
		}
	}
	h := r.Host
	add("Name", h.Name)
	add("State", string(h.State))
	add("Since", localTime("", h.Since))
	add("Address", h.Address)
	add("Release", h.Release)
	add("Follows", h.Follow)
	add("Agent started", localTime("", h.Started))
	add("Agent stopped", localTime("", h.Stopped))
	add("Last contact", localTime("", h.LastContact))
	if id := r.Identity; id != nil {
		add("Identity", id.User+localTime(", enrolled ", id.Enrolled)+localTime(", revoked ", id.Revoked))
		add("Rights", id.summary())
		certificate := localTime("expires ", id.Expires)
		if certificate != "" && id.Revoked.IsZero() {
			certificate += renewableNote
		}
		add("Certificate", certificate)
	}
	if !h.Recorded {
		add("Record", cmp.Or(h.Malformed, "not available; the host is known only through its instances"))
	}
	if o := h.Override; o != nil {
		add("Override", o.Admin+localTime(" until ", o.Until)+prefixed(" by ", o.By)+prefixed(": ", o.Reason))
	}
	services := strings.Join(h.Services, ", ")
	if h.MoreServices > 0 {
		services += fmt.Sprintf(" and %d more", h.MoreServices)
	}
	add("Services", services)
	for _, p := range h.Problems {
		add("Problem", p.Part+localTime(" since ", p.Since)+": "+p.Text)
	}
	for _, in := range r.Instances {
		add("Instance", in.Service+"/"+in.ID+" "+in.Status+prefixed(": ", in.Output))
	}
	for _, gap := range r.Missing {
		add("Missing", gap)
	}
	return rows
}

func (r nodeResult) simple(t *text) {
	if t.interactive {
		r.Instances = slices.Clone(r.Instances)
		for i, in := range r.Instances {
			r.Instances[i].Output = checkreason.Shorten(in.Output)
		}
	}

	for _, row := range r.rows() {
		t.printf("%-15s%s\n", row[0]+":", row[1])
	}
}

func (r nodeResult) fields(t *text) {
	t.printf("\"Revision\" : %d\n", r.Revision)
	for _, row := range r.rows() {
		var name strings.Builder
		for word := range strings.FieldsSeq(row[0]) {
			name.WriteString(strings.ToUpper(word[:1]) + word[1:])
		}
		t.printf("%q : %q\n", name.String(), row[1])
	}
}

// prefixed returns prefix+s, or "" if s is empty.
func prefixed(prefix, s string) string {
	if s == "" {
		return ""
	}
	return prefix + s
}

// localTime returns prefix followed by t in the local time zone, or "" if t is zero.
func localTime(prefix string, t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return prefix + t.Local().Format(time.RFC3339)
}
