package connect

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/clientenv"
	"github.com/musterhq/muster/sdk"
)

// Prefixes are the prefixes of the variables that stand for flags of `muster ctl`.
var Prefixes = clientenv.Prefixes

// A Conflict reports two variables that name different members.
type Conflict = clientenv.Conflict

// Endpoints is the list that the registrar takes where neither its flag nor its file names members. "" is none.
func Endpoints(getenv func(string) string) string {
	if list := getenv(clientenv.MusterEndpoints); strings.TrimSpace(list) != "" {
		return list
	}
	return getenv(clientenv.EtcdEndpoints)
}

// settled names for a flag those that leave its variable without a meaning once they are given.
var settled = map[string][]string{
	"discovery-srv":  {"endpoints"},
	"auth-jwt-token": {"user"},
	"user":           {"auth-jwt-token"},
	"password":       {"auth-jwt-token"},
}

// SetFlags gives flags that weren't given the values of their variables, and warns of variables that mean nothing. others are
// names without a prefix that mean something else than a flag.
func SetFlags(flags *pflag.FlagSet, environ []string, warnings io.Writer, others ...string) error {
	given := make(map[string]bool)
	flags.VisitAll(func(f *pflag.Flag) { given[f.Name] = f.Changed })
	typed := func(flag string) bool { f := flags.Lookup(flag); return f != nil && f.Changed && given[flag] }
	moot := make(map[string]bool)
	for flag, by := range settled {
		moot[flag] = slices.ContainsFunc(by, typed)
	}
	if user := flags.Lookup("user"); typed("user") && strings.Contains(user.Value.String(), ":") {
		moot["password"] = true // it has its own
	}
	getenv := func(name string) string { return valueOf(environ, name) }
	warnOfUnknown(flags, environ, warnings, others)
	var err error
	flags.VisitAll(func(f *pflag.Flag) {
		name, value := clientenv.Lookup(getenv, f.Name)
		if err != nil || value == "" || given[f.Name] || moot[f.Name] {
			return
		}
		if err = flags.Set(f.Name, value); err != nil {
			err = fmt.Errorf("environment variable %s=%q: %w", name, value, err)
		}
	})
	isSet := func(flag string) bool { f := flags.Lookup(flag); return f != nil && f.Value.String() != "" }
	if err != nil || given["endpoints"] || given["discovery-srv"] || isSet("discovery-srv") {
		return err
	}
	return clientenv.CheckEndpoints(getenv, slices.ContainsFunc([]string{"cacert", "cert", "key"}, isSet), sdk.ParseEndpoints)
}

// warnOfUnknown warns of variables that have one of the prefixes and name no flag.
func warnOfUnknown(flags *pflag.FlagSet, environ []string, warnings io.Writer, others []string) {
	for _, prefix := range Prefixes {
		for _, kv := range environ {
			name, _, _ := strings.Cut(kv, "=")
			rest, ok := strings.CutPrefix(name, prefix)
			if ok && !slices.Contains(others, rest) && flags.Lookup(strings.ToLower(strings.ReplaceAll(rest, "_", "-"))) == nil {
				fmt.Fprintf(warnings, "Warning: environment variable %s names no flag; 'options' lists those there are\n", name)
			}
		}
	}
}

// valueOf returns the last value of a variable. Case is ignored after the prefix of a flag's
// variable, and so is the difference between - and _.
func valueOf(environ []string, name string) (value string) {
	for _, kv := range environ {
		have, v, _ := strings.Cut(kv, "=")
		for _, prefix := range Prefixes {
			if rest, ok := strings.CutPrefix(have, prefix); ok && v != "" {
				have = prefix + strings.ToUpper(strings.ReplaceAll(rest, "-", "_"))
			}
		}
		if have == name {
			value = v
		}
	}
	return value
}
