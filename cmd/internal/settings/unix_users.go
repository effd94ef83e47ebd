package settings

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// ErrNoUnixUsers reports that a member of an earlier release has ignored the grants in a request.
var ErrNoUnixUsers = fmt.Errorf("a grant to a Unix user is not available yet: %w", machine.ErrMixedReleases)

// CheckUnixUser returns an error if agents never admit the named user.
func CheckUnixUser(name string) error {
	if name == "nobody" || name == "65534" {
		return fmt.Errorf("agents never admit the Unix user %s, because all users that a user namespace "+
			"does not map share its ID: run the program as a user of its own", name)
	}
	return nil
}

// A unixUserEntry has the flags of "host-group grant --unix-user".
type unixUserEntry struct {
	Services []string `yaml:"services"`
	Roles    []string `yaml:"local-role"`
}

// parseUnixUsers returns the grants in the field f, which has been decoded to entries.
func parseUnixUsers(f yamlfile.Field, entries map[string]unixUserEntry) (users []enroll.UnixUser, _ error) {
	for _, user := range f.Fields {
		if err := cmp.Or(CheckUnixUser(user.Name), requireTexts(user)); err != nil {
			return nil, err
		}
		services, err := ParseServices(entries[user.Name].Services)
		if err != nil {
			return nil, err
		}
		users = append(users, enroll.UnixUser{Name: user.Name, Roles: entries[user.Name].Roles, Services: services})
	}

	slices.SortFunc(users, func(a, b enroll.UnixUser) int { return strings.Compare(a.Name, b.Name) })
	return users, nil
}

// uniteUnixUsers returns one entry for each user, with all that either group grants it.
func uniteUnixUsers(a, b enroll.Rights) (users []enroll.UnixUser) {
	var names []string
	for _, u := range slices.Concat(a.UnixUsers, b.UnixUsers) {
		names = append(names, u.Name)
	}
	for _, name := range union(names) {
		x, y := a.UnixGrant(name), b.UnixGrant(name)
		users = append(users, enroll.UnixUser{
			Name: name, Roles: union(x.Roles, y.Roles), Services: union(x.Services, y.Services),
		})
	}
	return users
}

func printUnixUser(u enroll.UnixUser) string {
	var f fields
	f.addList("services", ServiceNames(u.Services))
	f.addList("local-role", u.Roles)
	return f.inline()
}
