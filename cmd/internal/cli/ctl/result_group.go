package ctl

import (
	"strconv"

	"github.com/musterhq/muster/recipes/group"
)

type groupMember struct {
	Value  string `json:"value"`
	Key    string `json:"key"`
	Joined int64  `json:"joined"`
	Lease  int64  `json:"lease"`
}

func groupMembers(members []group.Member) []groupMember {
	out := make([]groupMember, 0, len(members))
	for _, m := range members {
		out = append(out, groupMember{Value: string(m.Value), Key: m.Key, Joined: m.Joined, Lease: m.Lease})
	}
	return out
}

type groupResult struct {
	Revision int64         `json:"revision"`
	Members  []groupMember `json:"members"`
}

func newGroupResult(v group.View) groupResult {
	return groupResult{v.Revision, groupMembers(v.Members)}
}

func (r groupResult) simple(t *text) { t.list(r) }

func (r groupResult) fields(t *text) {
	t.printf("\"Revision\" : %d\n", r.Revision)
	for _, m := range r.Members {
		t.printf("\n\"Value\" : %q\n\"Key\" : %q\n\"Joined\" : %d\n", m.Value, m.Key, m.Joined)
		t.idField("Lease", m.Lease)
	}
}

func (r groupResult) table() (header []string, rows [][]string) {
	for _, m := range r.Members {
		rows = append(rows, []string{m.Value, m.Key, strconv.FormatInt(m.Joined, 10)})
	}
	return []string{"value", "key", "joined"}, rows
}

// A groupChange is a group's membership, with the members that just joined or left.
type groupChange struct {
	groupResult
	joined, left []groupMember
}

func newGroupChange(last, v group.View) groupChange {
	joined, left := v.Since(last)
	return groupChange{newGroupResult(v), groupMembers(joined), groupMembers(left)}
}

func (c groupChange) simple(t *text) {
	for _, m := range c.left {
		t.printf("- %s, %s\n", m.Value, m.Key)
	}
	for _, m := range c.joined {
		t.printf("+ %s, %s\n", m.Value, m.Key)
	}
}
