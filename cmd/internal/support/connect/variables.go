package connect

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/sdk"
)

// Prefixes are the prefixes of the environment variables that set the flags of `muster ctl`.
var Prefixes = clientenv.Prefixes

// A Conflict is the error returned when two environment variables specify different endpoints for
// the cluster.
type Conflict = clientenv.Conflict

// overriddenBy maps a flag to the flags that override it. A flag's environment variable is ignored
// if any of its overriding flags is given on the command line.
var overriddenBy = map[string][]string{
	"discovery-srv":  {"endpoints"},
	"auth-jwt-token": {"user"},
	"user":           {"auth-jwt-token"},
	"password":       {"auth-jwt-token"},
}

// SetFlags sets each flag that was not on the command line from its environment variable.
func SetFlags(flags *pflag.FlagSet, environ []string) error {
	env := config.ParseEnv(normalizeNames(environ))
	ignored := make(map[string]bool)
	for flag, by := range overriddenBy {
		ignored[flag] = slices.ContainsFunc(by, flags.Changed)
	}
	if flags.Changed("user") && strings.Contains(flags.Lookup("user").Value.String(), ":") {
		ignored["password"] = true // --user already includes a password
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

// CheckVariables returns an error for each variable that is a misspelling of an unset flag. The
// settled flags count as set.
func CheckVariables(flags *pflag.FlagSet, environ []string, settled ...string) error {
	v := config.Variables{Flags: flags, Prefixes: Prefixes[:], Client: true, Settled: settled}
	return v.Check(config.ParseEnv(environ))
}

// WarnOfVariables warns about variables that match no flag. The others argument lists additional
// valid variable names, without their prefix.
func WarnOfVariables(flags *pflag.FlagSet, environ []string, w io.Writer, others ...string) {
	for _, name := range config.ParseEnv(normalizeNames(environ)).Unknown(flags, Prefixes[:]...) {
		if _, rest, _ := strings.Cut(name, "_"); !slices.Contains(others, rest) {
			fmt.Fprintf(w, "Warning: environment variable %s does not match any flag; "+
				"the 'options' command lists the global flags\n", name)
		}
	}
}

// normalizeNames returns environ with the names of ctl's variables in canonical form. In the input,
// the part of a name after the prefix may use lower case, and "-" instead of "_".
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

// BindDaemonFlags sets the flags that were not given from the variables that lookup finds, except
// for --help and the skipped flags. If one of the credential flags was given, all of them are
// skipped, so that two sets of credentials are never mixed.
func BindDaemonFlags(f *pflag.FlagSet, lookup config.Lookup, credentials []string, skipped ...string) error {
	if slices.ContainsFunc(credentials, f.Changed) {
		skipped = slices.Concat(skipped, credentials)
	}
	return config.Bind(f, func(flag string) (name, value string) {
		if flag == "help" || slices.Contains(skipped, flag) {
			return "", ""
		}
		return lookup(flag)
	})
}
