package connect

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/clientenv"
	"github.com/musterhq/muster/internal/config"
	"github.com/musterhq/muster/sdk"
)

// Prefixes are the prefixes of the variables that stand for flags of `muster ctl`.
var Prefixes = clientenv.Prefixes

// A Conflict reports two variables that name different members.
type Conflict = clientenv.Conflict

// overriddenBy maps a flag to the flags that make its variable irrelevant when they are given.
var overriddenBy = map[string][]string{
	"discovery-srv":  {"endpoints"},
	"auth-jwt-token": {"user"},
	"user":           {"auth-jwt-token"},
	"password":       {"auth-jwt-token"},
}

// SetFlags sets the flags that were not given from their variables, and warns about variables that
// match no flag. others lists further valid names, without a prefix.
func SetFlags(flags *pflag.FlagSet, environ []string, warnings io.Writer, others ...string) error {
	env := config.ParseEnv(normalizeNames(environ))
	for _, name := range env.Unknown(flags, Prefixes[:]...) {
		if _, rest, _ := strings.Cut(name, "_"); !slices.Contains(others, rest) {
			fmt.Fprintf(warnings, "Warning: environment variable %s matches no flag; run 'options' to list the flags\n", name)
		}
	}
	ignored := make(map[string]bool)
	for flag, by := range overriddenBy {
		ignored[flag] = slices.ContainsFunc(by, flags.Changed)
	}
	if flags.Changed("user") && strings.Contains(flags.Lookup("user").Value.String(), ":") {
		ignored["password"] = true // --user includes one
	}
	explicit := flags.Changed("endpoints") || flags.Changed("discovery-srv")
	err := config.Bind(flags, func(flag string) (name, value string) {
		if ignored[flag] {
			return "", ""
		}
		return clientenv.Lookup(env.Get, flag)
	})
	isSet := func(flag string) bool { f := flags.Lookup(flag); return f != nil && f.Value.String() != "" }
	if err != nil || explicit || isSet("discovery-srv") {
		return err
	}
	return clientenv.CheckEndpoints(env.Get, slices.ContainsFunc([]string{"cacert", "cert", "key"}, isSet), sdk.ParseEndpoints)
}

// normalizeNames returns environ with canonical names for ctl's variables. After the prefix, they
// may use lower case, and - for _.
func normalizeNames(environ []string) []string {
	environ = slices.Clone(environ)
	for i, kv := range environ {
		name, value, _ := strings.Cut(kv, "=")
		for _, prefix := range Prefixes {
			if rest, ok := strings.CutPrefix(name, prefix); ok {
				environ[i] = config.Variable(prefix, rest) + "=" + value
			}
		}
	}
	return environ
}
