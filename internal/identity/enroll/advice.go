package enroll

import (
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
)

// The name of a link's role is one of these prefixes, followed by the other data centre's name.
const (
	LinkReaderRole = "link-" // in the source cluster
	LinkWriterRole = "copy-" // in the cluster that keeps the replica
)

// DefaultFreeAfter is the usual value of Rights.Ephemeral for an ephemeral host.
const DefaultFreeAfter = time.Minute

// AdviseToken returns the advice to create a token with the given flags. name may be empty.
func AdviseToken(kind Kind, name string, flags ...string) string {
	words := []string{"muster ctl token create --for", string(kind)}
	if name != "" {
		words = append(words, "--name", name)
	}
	return "create a token with " + termescape.Command("%s", strings.Join(append(words, flags...), " "))
}

// AskForRights is like [AdviseToken] if the token's rights are not known. The command has a
// placeholder for them, because an agent would otherwise get all services, and the others no token.
func AskForRights(kind Kind, name string) string {
	switch kind {
	case Agent:
		return AdviseToken(kind, name, "--group GROUP") +
			" and the host's group; outside a group, give its --services and --role instead"
	case Link:
		return AdviseToken(kind, name, "--dc DC") +
			" and the other data centre's name; add --writer if this cluster keeps the replica, " +
			"and --keys for each prefix that the link copies"
	case Client:
		return AdviseToken(kind, name, "--role ROLE") + " and the client's roles"
	}
	return AdviseToken(kind, name)
}

// FillRights returns err with the given flags in place of the placeholder of [AskForRights]. A
// machine uses it to supply the rights that its cluster has forgotten. Members and machines of
// different releases must therefore agree on that text.
func FillRights(err error, kind Kind, name string, flags ...string) error {
	before, after, found := strings.Cut(err.Error(), AskForRights(kind, name))
	if !found || len(flags) == 0 {
		return err
	}

	remark := ", which repeats its last known rights"
	if kind == Link {
		remark = ", and add --keys for any other prefix that the link copies"
	}
	return &filledError{err, before + AdviseToken(kind, name, flags...) + remark + after}
}

type filledError struct {
	cause error
	text  string
}

func (e *filledError) Error() string { return e.text }
func (e *filledError) Unwrap() error { return e.cause }

// Flags returns the flags of "token create" that give r to an identity of the kind. A token with a
// name needs more flags, so that it inherits nothing.
func (r Rights) Flags(kind Kind, named bool) (flags []string) {
	roles := r.Roles
	switch {
	case kind == Member:
		return nil
	case r.Group != "":
		flags, roles = []string{"--group", r.Group}, nil
	case len(r.Services) > 0:
		flags = []string{"--services", listArgument(r.Services)}
	case kind == Link:
		flags, roles = linkFlags(roles)
	}

	if len(roles) > 0 {
		flags = append(flags, "--role", listArgument(roles))
	} else if named && r.Group == "" && len(r.Roles) == 0 {
		flags = append(flags, "--no-roles")
	}

	if r.Ephemeral > 0 {
		flags = append(flags, "--ephemeral")
		if r.Ephemeral != DefaultFreeAfter {
			flags = append(flags, "--free-after", r.Ephemeral.String())
		}
	}
	return flags
}

// linkFlags returns the flags that create and grant a link's role, and the remaining roles.
func linkFlags(roles []string) (flags, others []string) {
	for i, role := range roles {
		if dc, ok := strings.CutPrefix(role, LinkReaderRole); ok {
			flags = []string{"--dc", listArgument([]string{dc})}
		} else if dc, ok := strings.CutPrefix(role, LinkWriterRole); ok {
			flags = []string{"--dc", listArgument([]string{dc}), "--writer"}
		}
		if flags != nil {
			return flags, slices.Concat(roles[:i], roles[i+1:])
		}
	}
	return nil, roles
}

// listArgument returns the value of a list flag as one word of a command.
func listArgument(values []string) string { return termescape.ShellWord(strings.Join(values, ",")) }
