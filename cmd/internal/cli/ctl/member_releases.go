package ctl

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"
)

func memberReleasesCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "releases",
		Short: "Show the release of Muster that each member runs",
		Long: `Show each member's ID, name and release of Muster. The version in 'endpoint status' is that of the
etcd API instead. The release is unknown if the member does not respond. 'node list' shows the
agents' releases.`,
		Example: `  muster ctl member releases`,
		Args:    noArgs(g),
		RunE: g.runForResult(releasesResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			in, err := v.inspector(ctx)
			if err != nil {
				return nil, err
			}
			var r releasesResult
			err = in.get(ctx, "overview", nil, &r)
			return v.listed(r, ""), err
		}),
	}
}

// A releasesResult holds a subset of the fields of /v1/inspect/overview.
type releasesResult struct {
	Members []struct {
		ID        string `json:"id"`
		Name      string `json:"name"`
		Release   string `json:"release,omitempty"`
		Reachable bool   `json:"reachable"`
	} `json:"members"`
}

func (r releasesResult) simple(t *text) { t.list(r) }

func (r releasesResult) fields(t *text) {
	for _, m := range r.Members {
		t.printf("\"ID\" : %q\n\"Name\" : %q\n\"Release\" : %q\n\"Reachable\" : %t\n\n", m.ID, m.Name, m.Release, m.Reachable)
	}
}

func (r releasesResult) table() (header []string, rows [][]string) {
	for _, m := range r.Members {
		unknown := "unknown (not reported)"
		if !m.Reachable {
			unknown = "unknown (no response)"
		}
		rows = append(rows, []string{m.ID, m.Name, cmp.Or(m.Release, unknown)})
	}
	return []string{"ID", "name", "release"}, rows
}
