package enroll

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// A UnixUser lists what the programs of one Unix user may do through the socket of a host's agent.
// It is also part of a replicated command.
type UnixUser struct {
	Name     string   `json:"name"`               // or the user's number, if it has no name
	Roles    []string `json:"roles,omitempty"`    // sorted
	Services []string `json:"services,omitempty"` // sorted, in the form of Rights.Services
}

// IsEmpty reports whether u lists no roles and no services.
func (u UnixUser) IsEmpty() bool { return len(u.Roles)+len(u.Services) == 0 }

// SizeOfUnixUsers returns the total length of the names of the users, their roles and their services.
func SizeOfUnixUsers(users []UnixUser) (bytes int) {
	for _, u := range users {
		for _, name := range slices.Concat([]string{u.Name}, u.Roles, u.Services) {
			bytes += len(name)
		}
	}
	return bytes
}

// UnixUser returns the grant of the named Unix user, or nil.
func (r Rights) UnixUser(name string) *UnixUser {
	i, found := slices.BinarySearchFunc(r.UnixUsers, name, func(u UnixUser, name string) int {
		return strings.Compare(u.Name, name)
	})
	if !found {
		return nil
	}
	return &r.UnixUsers[i]
}

// UnixGrant is like UnixUser, but returns an empty grant in place of nil.
func (r Rights) UnixGrant(name string) UnixUser {
	if u := r.UnixUser(name); u != nil {
		return *u
	}
	return UnixUser{}
}

// maxUnixName is the length of the longest name of a Unix user, in bytes.
const maxUnixName = 255

// IsUnixName reports whether name can be that of a [UnixUser]. Directories use names such as
// "ann@example.com" and `CORP\ann`. The result must not depend on the version of Unicode, because
// members evaluate it while they apply a command.
func IsUnixName(name string) bool {
	invalid := func(r rune) bool { return r == ':' || r == ',' || r == ' ' || unicode.IsControl(r) }
	return name != "" && len(name) <= maxUnixName && utf8.ValidString(name) && !strings.ContainsFunc(name, invalid)
}

// A Local stands for programs on a host that present no credentials to its agent.
type Local struct {
	Node string
	// UnixUser is the user of a caller on the agent's socket. It is empty on the agent's other
	// addresses, where each caller has the group's local roles.
	UnixUser string
	// Shared gives a Unix user the group's local roles too. An agent sets it if it serves those
	// roles on a TCP port, where that user would get them anyway.
	Shared bool
}

const (
	localPrefix  = "local:"
	sharedSuffix = ":shared"
)

// User returns the user name under which the programs act: local:NODE, local:NODE:USER or
// local:NODE:USER:shared.
func (l Local) User() string {
	switch {
	case l.UnixUser == "":
		return localPrefix + l.Node
	case l.Shared:
		return localPrefix + l.Node + ":" + l.UnixUser + sharedSuffix
	}
	return localPrefix + l.Node + ":" + l.UnixUser
}

// LocalUser returns the user name under which the programs on a host act with its local roles.
func LocalUser(node string) string { return Local{Node: node}.User() }

// ParseLocalUser is the inverse of [Local.User]. It returns false for any other string.
func ParseLocalUser(user string) (l Local, ok bool) {
	rest, ok := strings.CutPrefix(user, localPrefix)
	if !ok {
		return Local{}, false
	}

	node, rest, hasUser := strings.Cut(rest, ":")
	l.Node = node
	l.UnixUser, l.Shared = strings.CutSuffix(rest, sharedSuffix)
	return l, !hasUser || IsUnixName(l.UnixUser)
}

// ShownUser returns the name under which people see a user. It omits [Local.Shared], which only
// authorization needs.
func ShownUser(user string) string {
	if l, ok := ParseLocalUser(user); ok && l.Shared {
		return strings.TrimSuffix(user, sharedSuffix)
	}
	return user
}
