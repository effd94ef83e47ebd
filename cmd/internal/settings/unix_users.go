package settings

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// ErrNoUnixUsers reports that a member of an earlier release has ignored the grants in a request.
var ErrNoUnixUsers = fmt.Errorf("a grant to a Unix user is not available yet: %w", machine.ErrMixedReleases)

// A unixUserEntry has the flags of "host-group grant --unix-user".
type unixUserEntry struct {
	Services []string `yaml:"services"`
	Roles    []string `yaml:"local-role"`
}

// parseUnixUsers returns the grants in the field f, which has been decoded to entries.
func parseUnixUsers(f yamlfile.Field, entries map[string]unixUserEntry) (users []enroll.UnixUser, _ error) {
	for _, user := range f.Fields {
		if err := requireTexts(user); err != nil {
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

func printUnixUser(u enroll.UnixUser) string {
	var f fields
	f.addList("services", ServiceNames(u.Services))
	f.addList("local-role", u.Roles)
	return f.inline()
}
