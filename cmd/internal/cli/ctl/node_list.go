package ctl

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

func nodeListCommand(g *globals) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the hosts, including lost ones and those without services",
		Long: `List the hosts: name, number of serving instances, total number of instances, state, address and
release. The state is up, suspect, lost or left, or unknown if the host's record is malformed. Root
sees the state revoked for a host that is lost because its identity was revoked. The plain lines
that scripts get omit state, address and release for a host that has instances; -w table shows them.
Instances without a port are not counted.`,
		Example: `  muster ctl node list
  muster ctl node list --all`,
		Args: noArgs(g),
		RunE: g.runPrinting(nodesResult{}, func(ctx context.Context, v *invocation, _ []string) error {
			limited, client, err := v.openLimited(ctx)
			if err != nil {
				return err
			}
			ifEmpty := "No hosts. Add one by running 'muster agent' on it."
			if !all {
				ifEmpty = "No hosts. Add one by running 'muster agent' on it; --all lists any that left."
			}
			r, err := readHosts(limited, client, "")
			if in := v.withoutQuorum(ctx, err); in != nil {
				known, err := v.lastKnownNodes(ctx, in, all)
				if err != nil {
					return err
				}
				return v.print(v.listed(known, ifEmpty))
			}
			if err := cmp.Or(err, r.instancesErr); err != nil {
				return err
			}
			if r.recordsErr != nil {
				ifEmpty = "No hosts have instances, and your roles may not read the others."
			}
			if slices.ContainsFunc(r.List(), func(h hosts.Host) bool { return h.State == hostrecord.Lost }) {
				r.Identity = v.agentIdentities(ctx)
			}
			return v.print(v.listed(newNodesResult(r, all), ifEmpty))
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "include the hosts that have left")
	return cmd
}

// agentIdentities returns a value for hosts.Source.Identity. It returns nil if the identities cannot
// be read, as by a user without the root role.
func (v *invocation) agentIdentities(ctx context.Context) func(user string) *enroll.Identity {
	ctx, cancel := context.WithTimeout(ctx, optionalQueryTimeout)
	defer cancel()
	ids, err := v.identities(ctx, enroll.User(enroll.Agent, ""))
	if err != nil {
		return nil
	}
	byUser := make(map[string]*enroll.Identity, len(ids))
	for i := range ids {
		byUser[ids[i].User()] = &ids[i]
	}
	return func(user string) *enroll.Identity { return byUser[user] }
}

// shownState returns a host's state, or "revoked" if that is why the host is lost.
func shownState(h *hosts.Host) hostrecord.State {
	if h.State == hostrecord.Lost && !h.Revoked.IsZero() {
		return "revoked"
	}
	return h.State
}

type nodeLine struct {
	Name      string           `json:"name"`
	Serving   int              `json:"serving"`
	Instances int              `json:"instances"`
	State     hostrecord.State `json:"state"`
	Address   string           `json:"address,omitempty"`
	Release   string           `json:"release,omitempty"`
	Recorded  bool             `json:"recorded"`
}

type nodesResult struct {
	Revision int64      `json:"revision"`
	Nodes    []nodeLine `json:"nodes"`
}

// newNodesResult lists the hosts that have instances in the order of their first instance, which
// scripts may rely on, and then the other hosts by name.
func newNodesResult(in hostReading, withLeft bool) nodesResult {
	r := nodesResult{Revision: in.rev, Nodes: []nodeLine{}}
	at := map[string]int{}
	line := func(name string) *nodeLine {
		if _, ok := at[name]; !ok {
			at[name], r.Nodes = len(r.Nodes), append(r.Nodes, nodeLine{Name: name})
		}
		return &r.Nodes[at[name]]
	}
	lines := newInstanceLines(in.instances)
	for i, rec := range in.instances {
		if rec.Instance.Node == "" || rec.Instance.Worker {
			continue
		}
		n := line(rec.Instance.Node)
		n.Instances++
		if lines[i].Serving {
			n.Serving++
		}
	}
	for _, h := range in.List() {
		if _, listed := at[h.Name]; !listed && h.State == hostrecord.Left && !withLeft {
			continue
		}
		n := line(h.Name)
		if n.State, n.Address, n.Recorded = shownState(&h), h.Address(), h.Record != nil; n.Recorded {
			n.Release = h.Record.Release
		}
	}
	return r
}

func (r nodesResult) simple(t *text) {
	header, rows := r.table()
	if !slices.ContainsFunc(r.Nodes, func(n nodeLine) bool { return n.Instances == 0 }) {
		header = header[:3]
	}
	t.heading(len(rows), header...)
	for i, row := range rows {
		// Scripts may match the whole line of a host with instances.
		if r.Nodes[i].Instances > 0 {
			row = row[:3]
		}
		t.printf("%s\n", strings.Join(row, ", "))
	}
}

func (r nodesResult) fields(t *text) {
	t.printf("\"Revision\" : %d\n", r.Revision)
	for _, n := range r.Nodes {
		t.printf("\"Name\" : %q\n\"Serving\" : %d\n\"Instances\" : %d\n", n.Name, n.Serving, n.Instances)
		t.printf("\"State\" : %q\n\"Address\" : %q\n\"Release\" : %q\n\n", string(n.State), n.Address, n.Release)
	}
}

func (r nodesResult) table() (header []string, rows [][]string) {
	for _, n := range r.Nodes {
		rows = append(rows, []string{n.Name, strconv.Itoa(n.Serving), strconv.Itoa(n.Instances), string(n.State), n.Address, n.Release})
	}
	return []string{"node", "serving", "instances", "state", "address", "release"}, rows
}
