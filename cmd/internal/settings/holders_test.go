package settings

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
)

// newPlanner returns a planner for a file's sections and a fixed cluster, in which client:anne calls.
func newPlanner(t *testing.T, text string) *planner {
	t.Helper()
	have := &state{caller: "client:anne", identities: map[string]enroll.Identity{}}
	have.roles = map[string]permissions{"shop": {}, "pay": {}, "muster-backup": {}}
	have.groups = map[string]enroll.Rights{"fleet": {Group: "fleet"}}
	have.holders = map[string][]string{"root": {"root"}, "bob": {"root"}}
	have.allTokens = map[string]enroll.Grant{
		"named":  {ID: "named", Name: "x", Uses: 2},
		"single": {ID: "single", Uses: 1},
		"shared": {ID: "shared", Uses: 2},
	}
	add := func(kind enroll.Kind, name, token, group string, roles ...string) {
		id := enroll.Identity{Kind: kind, Name: name, Token: token, Key: enroll.Digest(strings.Repeat("a", 64))}
		id.Group, id.Roles = group, roles
		have.identities[id.User()] = id
		if group == "" {
			have.holders[id.User()] = roles
		}
	}
	add(enroll.Client, "anne", "named", "", "root")
	add(enroll.Client, "admin", "", "", "root")
	add(enroll.Member, "m1", "single", "")
	add(enroll.Agent, "h1", "shared", "fleet")
	add(enroll.Agent, "h2", "shared", "")
	for _, token := range []string{"named", "single", "shared", "forgotten"} {
		add(enroll.Client, token, token, "", "shop")
	}

	want := must.Have(Parse(strings.NewReader("version: 1\n" + text + "\nend: true\n")))(t)
	return &planner{have: have, want: want, plan: EmptyPlan()}
}

// summarize returns a line such as "bob +[pay] -[shop]" for the changes.
func summarize(changes []Change) string {
	var lines []string
	for _, c := range changes {
		lines = append(lines, fmt.Sprintf("%s +%v -%v", c.Name, c.Added, c.Withdrawn))
	}
	return strings.Join(lines, "; ")
}

// checkMessages fails unless the messages contain want, or there are none and want is empty.
func checkMessages(t *testing.T, name string, messages []string, want string) {
	t.Helper()
	if got := strings.Join(messages, "\n"); !strings.Contains(got, want) || (got == "") != (want == "") {
		t.Errorf("%s: got %q, want %q", name, got, want)
	}
}

func TestCheckHolder(t *testing.T) {
	for _, c := range []struct{ name, have, want, err string }{
		{"root", "root", "shop", "must keep the root role"},
		{"root", "", "root", ""},
		{"root", "root shop", "root", ""},
		{"client:anne", "root", "", "your own root role"},
		{"client:anne", "shop", "root shop", ""},
		{"client:anne", "root", "root shop", ""},
		{"bob", "root", "", ""},
		{"agent:h1", "", "shop", "its group fleet"},
		{"agent:h2", "", "shop", ""},
		{"agent:h2", "", "root", "root"},
		{"member:m1", "", "shop", "a member cannot have roles"},
		{"anne", "", "shop", "write client:anne"},
		{"single", "", "shop", ""}, // the file lists the identity too
		{"eve", "", "shop", ""},
	} {
		p := newPlanner(t, "holders: {client:single: shop}").planRights()
		var got []string
		if err := p.checkHolder(c.name, strings.Fields(c.have), strings.Fields(c.want)); err != nil {
			got = append(got, err.Error())
		}
		checkMessages(t, fmt.Sprint(c), got, c.err)
	}
}

func TestPruneHolder(t *testing.T) {
	for _, c := range []struct {
		name, have, skipped                 string
		keep                                bool
		changes, unlisted, warning, refusal string
	}{
		{name: "bob", have: "root shop", changes: "bob +[] -[root shop]"},
		{name: "bob", have: "shop", keep: true, unlisted: "bob +[] -[shop]"},
		{name: "bob"},
		{name: "root", have: "root"},
		{name: "root", have: "root shop", changes: "root +[] -[shop]"},
		{name: "client:admin", have: "root"},
		{name: "client:named", have: "root", changes: "client:named +[] -[root]"},
		{name: "client:anne", have: "root", unlisted: "client:anne +[] -[root]", warning: "your own roles"},
		{
			name: "client:named", have: "muster-backup",
			unlisted: "client:named +[] -[muster-backup]", warning: "backup runner",
		},
		{name: "bob", have: "muster-backup", changes: "bob +[] -[muster-backup]"},
		{name: "bob", have: "shop", skipped: "bbo", changes: "bob +[] -[shop]", refusal: "bbo does not exist"},
		{name: "bob", have: "shop", skipped: "eve", changes: "bob +[] -[shop]"},
	} {
		p := newPlanner(t, "roles: {}").planRights()
		p.plan, p.Prune = EmptyPlan(), !c.keep
		p.pruneHolder(object{Holders, c.name}, strings.Fields(c.have), strings.Fields(c.skipped))

		changes, unlisted := summarize(p.plan.Changes), summarize(p.plan.Unlisted)
		if changes != c.changes || unlisted != c.unlisted || (p.plan.Steps() > 0) != (c.changes != "") {
			t.Errorf("%+v: got the changes %q in %d steps, and unlisted %q", c, changes, p.plan.Steps(), unlisted)
		}
		checkMessages(t, fmt.Sprint(c), p.plan.Warnings, c.warning)
		checkMessages(t, fmt.Sprint(c), p.plan.Refusals, c.refusal)
	}
}

func TestASelfChosenNameEarnsNothing(t *testing.T) {
	for _, c := range []struct {
		name, roles      string
		granted, skipped []string
		steps            int
	}{
		{"client:named", "pay, root, shop", []string{"pay", "root", "shop"}, nil, 2},
		{"client:single", "pay, root, shop", []string{"pay", "root", "shop"}, nil, 2},
		{"client:shared", "pay, root, shop", []string{"shop"}, []string{"pay", "root"}, 0},
		{"client:shared", "shop", []string{"shop"}, nil, 0},
		{"client:shared", "pay", nil, []string{"pay"}, 1},
		{"agent:h2", "pay", nil, []string{"pay"}, 0},
		{"client:forgotten", "pay, root, shop", []string{"pay", "shop"}, []string{"root"}, 1},
		{"client:forgotten", "pay", []string{"pay"}, nil, 2},
		{"client:admin", "pay, root", []string{"pay", "root"}, nil, 1},
		{"bob", "pay, root", []string{"pay", "root"}, nil, 1},
	} {
		p := newPlanner(t, fmt.Sprintf("holders: {%s: [%s]}", c.name, c.roles)).planRights()
		var skipped []string
		for _, change := range p.plan.Skipped {
			skipped = append(skipped, change.Added...)
		}
		granted := p.after.holders[c.name]
		if !slices.Equal(granted, c.granted) || !slices.Equal(skipped, c.skipped) || p.plan.Steps() != c.steps {
			t.Errorf("%+v: got %v in %d steps, and skipped %v", c, granted, p.plan.Steps(), skipped)
		}
		for _, role := range c.skipped {
			checkMessages(t, c.name, p.plan.Warnings, "user grant-role "+c.name+" "+role)
		}
	}
}
