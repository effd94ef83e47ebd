package ctl

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// The states of tokens and identities.
const (
	stateActive    = "active"
	stateSpent     = "spent"
	stateExpired   = "expired"
	stateRevoked   = "revoked"
	stateSuspended = "suspended"
	stateFreed     = "freed"
)

// rightsRow holds rights in the form in which they are printed. Services are written as in
// --services.
type rightsRow struct {
	Group      string   `json:"group,omitempty"`
	Roles      []string `json:"roles"`
	Services   []string `json:"services"`
	LocalRoles []string `json:"local_roles,omitempty"`
	FreeAfter  float64  `json:"free_after_seconds,omitempty"` // zero unless ephemeral

	UnixUsers []enroll.UnixUser `json:"unix_users,omitempty"`
}

func newRightsRow(r enroll.Rights) rightsRow {
	row := rightsRow{Roles: append([]string{}, r.Roles...), Services: settings.ServiceNames(r.Services)}
	row.Group, row.LocalRoles, row.FreeAfter = r.Group, r.LocalRoles, r.Ephemeral.Seconds()
	for _, u := range r.UnixUsers {
		u.Services = settings.ServiceNames(u.Services)
		row.UnixUsers = append(row.UnixUsers, u)
	}
	return row
}

func (r rightsRow) summary() string {
	all := prefixed("group=", r.Group) + prefixed(" roles=", strings.Join(r.Roles, ",")) + prefixed(" services=", strings.Join(r.Services, ",")) +
		prefixed(" local-roles=", strings.Join(r.LocalRoles, ","))
	var users []string
	for _, u := range r.UnixUsers {
		users = append(users, " unix-user="+summarizeUnixUser(u))
	}
	all += strings.Join(users, "")
	if r.FreeAfter > 0 {
		all += " ephemeral"
	}
	return cmp.Or(strings.TrimSpace(all), "-")
}

func summarizeUnixUser(u enroll.UnixUser) string {
	return u.Name + "(" + rightsRow{Services: u.Services, LocalRoles: u.Roles}.summary() + ")"
}

func (r rightsRow) printFields(t *text) {
	printEach(t, "\"Role\" : %q\n", r.Roles)
	printEach(t, "\"Service\" : %q\n", r.Services)
	printEach(t, "\"LocalRole\" : %q\n", r.LocalRoles)
	for _, u := range r.UnixUsers {
		t.printf("\"UnixUser\" : %q\n", summarizeUnixUser(u))
	}
	if r.Group != "" {
		t.printf("\"Group\" : %q\n", r.Group)
	}
	if r.FreeAfter > 0 {
		t.printf("\"FreeAfterSeconds\" : %v\n", r.FreeAfter)
	}
}

type tokenRow struct {
	ID    string      `json:"id"`
	Kind  enroll.Kind `json:"kind"`
	Name  string      `json:"name,omitempty"`
	State string      `json:"state"`
	Uses  int         `json:"uses"`
	Used  int         `json:"used"`
	rightsRow
	By      string    `json:"by,omitempty"`
	Created time.Time `json:"created"`
	Expires time.Time `json:"expires"`
}

func newTokenRow(g *enroll.Grant, now time.Time) tokenRow {
	r := tokenRow{
		ID: g.ID, Kind: g.Kind, Name: g.Name, State: stateActive, Uses: g.Uses, Used: g.Used, rightsRow: newRightsRow(g.Rights),
		By: g.By, Created: fromNanos(g.Created), Expires: fromNanos(g.Expires),
	}
	switch {
	case g.Revoked != 0:
		r.State = stateRevoked
	case g.Used >= g.Uses:
		r.State = stateSpent
	case now.UnixNano() >= g.Expires:
		r.State = stateExpired
	case g.Suspended:
		r.State = stateSuspended
	}
	return r
}

func (r tokenRow) printFields(t *text) {
	t.printf("\"ID\" : %q\n\"Kind\" : %q\n\"Name\" : %q\n\"State\" : %q\n\"Uses\" : %d\n\"Used\" : %d\n", r.ID, r.Kind, r.Name, r.State, r.Uses, r.Used)
	r.rightsRow.printFields(t)
	t.printf("\"By\" : %q\n\"Created\" : %q\n\"Expires\" : %q\n\n", r.By, localTime("", r.Created), localTime("", r.Expires))
}

// tokenCreated is the result of "token create".
type tokenCreated struct {
	Token string `json:"token"`
	tokenRow
	Command string `json:"command"`
}

func (r tokenCreated) simple(t *text) { t.printf("%s\n", r.Token) }

func (r tokenCreated) fields(t *text) {
	t.printf("\"Token\" : %q\n", r.Token)
	r.printFields(t)
}

// describe says on standard error what the token allows and how to use it.
func (r tokenCreated) describe(v *invocation) {
	who := fmt.Sprintf("%d %ss", r.Uses, r.Kind)
	if r.Name != "" {
		who = fmt.Sprintf("the %s %s", r.Kind, r.Name)
	} else if r.Uses == 1 {
		who = "one " + string(r.Kind)
	}
	v.notef("Token %s enrolls %s, and expires at %s.\n", r.ID, who, localTime("", r.Expires))
	v.notef("A machine that enrolls with it has access until its identity is revoked.\n")
	if r.Group != "" {
		v.notef("The hosts join the group %s, whose rights 'muster ctl host-group' changes.\n", r.Group)
	}
	if r.FreeAfter > 0 {
		v.notef("A host's name is free again when the host leaves, or %v after it is lost.\n", time.Duration(r.FreeAfter*float64(time.Second)))
	}
	if slices.Contains(r.Services, "*") && r.Group == "" {
		v.notef("It allows all services; --services limits them.\n")
	} else if len(r.Services) > 0 {
		v.notef("Services: %s\n", strings.Join(r.Services, ", "))
	}
	if len(r.Roles) > 0 {
		v.notef("Roles: %s\n", strings.Join(r.Roles, ", "))
	}
	v.notef("Save it as FILE on the machine that enrolls, and run\n  %s\n", r.Command)
}

// tokensResult is the result of "token list" and "token revoke".
type tokensResult struct {
	Tokens  []tokenRow `json:"tokens"`
	revoked bool
}

func (r tokensResult) simple(t *text) {
	if r.revoked {
		t.printf("Token %s revoked\n", r.Tokens[0].ID)
	} else {
		t.list(r)
	}
}

func (r tokensResult) fields(t *text) {
	for _, row := range r.Tokens {
		row.printFields(t)
	}
}

func (r tokensResult) table() (header []string, rows [][]string) {
	for _, k := range r.Tokens {
		rows = append(rows, []string{
			k.ID, string(k.Kind), cmp.Or(k.Name, "-"), k.State, fmt.Sprintf("%d of %d used", k.Used, k.Uses), localTime("", k.Expires), k.summary(), cmp.Or(k.By, "-"),
		})
	}
	return []string{"id", "for", "name", "state", "uses", "expires", "rights", "created by"}, rows
}
