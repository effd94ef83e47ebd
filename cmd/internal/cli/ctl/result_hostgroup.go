package ctl

import (
	"fmt"

	"github.com/musterhq/muster/internal/identity/enroll"
)

type hostGroupRow struct {
	Name  string `json:"name"`
	Hosts int    `json:"hosts"`
	rightsRow
}

// hostGroupsResult is the result of the "host-group" commands other than delete.
type hostGroupsResult struct {
	Groups []hostGroupRow `json:"groups"`
}

func newHostGroupsResult(groups ...enroll.GroupInfo) hostGroupsResult {
	r := hostGroupsResult{Groups: []hostGroupRow{}}
	for _, g := range groups {
		name := g.Group
		g.Group = ""
		r.Groups = append(r.Groups, hostGroupRow{name, g.Hosts, newRightsRow(g.Rights)})
	}
	return r
}

func (r hostGroupsResult) simple(t *text) { t.list(r) }

func (r hostGroupsResult) fields(t *text) {
	for _, g := range r.Groups {
		t.printf("\"Name\" : %q\n\"Hosts\" : %d\n", g.Name, g.Hosts)
		g.printFields(t)
		t.printf("\n")
	}
}

func (r hostGroupsResult) table() (header []string, rows [][]string) {
	for _, g := range r.Groups {
		rows = append(rows, []string{g.Name, fmt.Sprintf("hosts=%d", g.Hosts), g.summary()})
	}
	return []string{"group", "hosts", "rights"}, rows
}
