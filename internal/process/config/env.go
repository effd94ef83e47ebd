package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// Prefix is the prefix of the daemons' environment variables.
const Prefix = "MUSTER_"

// Env holds environment variables by name.
type Env map[string]string

// ParseEnv parses a list in the form of [os.Environ]. It drops the byte order mark and carriage
// returns that some programs pass on from environment files saved on Windows.
func ParseEnv(environ []string) Env {
	env := Env{}
	for _, kv := range environ {
		name, value, _ := strings.Cut(strings.TrimPrefix(strings.TrimRight(kv, "\r"), "\ufeff"), "=")
		env[name] = cmp.Or(value, env[name])
	}
	return env
}

// Getenv is like [os.Getenv], but cleans the variable as [ParseEnv] does.
func Getenv(name string) string {
	return strings.TrimRight(cmp.Or(os.Getenv(name), os.Getenv("\ufeff"+name)), "\r")
}

// Get returns the value of a variable, or "" if it is not set.
func (e Env) Get(name string) string { return e[name] }

// Unknown returns the sorted names of the variables that have one of the prefixes but match no
// flag. It omits Kubernetes' service links.
func (e Env) Unknown(fs *pflag.FlagSet, prefixes ...string) []string {
	unknown := Env{}
	for _, prefix := range prefixes {
		for name := range e {
			if strings.HasPrefix(name, prefix) && !isServiceLink(name, e[name]) {
				unknown[name] = ""
			}
		}
		fs.VisitAll(func(f *pflag.Flag) { delete(unknown, Variable(prefix, f.Name)) })
	}
	return slices.Sorted(maps.Keys(unknown))
}

// Variable returns the name of a flag's environment variable, such as MUSTER_DATA_DIR for data-dir.
func Variable(prefix, flag string) string {
	return prefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// A Lookup returns the name and value of the environment variable that sets a flag. An empty value
// means that the variable is unset.
type Lookup func(flag string) (name, value string)

// Prefixed returns a Lookup that tries the prefixes in order.
func Prefixed(getenv func(string) string, prefixes ...string) Lookup {
	return func(flag string) (name, value string) {
		for _, prefix := range prefixes {
			name = Variable(prefix, flag)
			if value = getenv(name); value != "" {
				return name, value
			}
		}
		return "", ""
	}
}

// Bind sets each flag that has not been set yet to the value of its environment variable. It
// reports every invalid or evidently mistyped value, with the name of the variable or flag.
func Bind(fs *pflag.FlagSet, lookup Lookup) error {
	var errs []error
	fs.VisitAll(func(f *pflag.Flag) { errs = append(errs, BindFlag(fs, f, lookup)) })
	return errors.Join(errs...)
}

// BindFlag is like [Bind] for one flag of fs.
func BindFlag(fs *pflag.FlagSet, f *pflag.Flag, lookup Lookup) error {
	if f.Changed {
		return checkArgument(f)
	}
	name, value := lookup(f.Name)
	if value == "" {
		return nil
	}
	if err := checkTyping(f, name, value); err != nil {
		return Invalid(err)
	}
	if err := SetFlag(fs, f.Name, value); err != nil {
		return Invalid(fmt.Errorf("environment variable %s=%q: %w", name, value, err))
	}
	return nil
}

// SetFlag is like fs.Set, but its error does not mention the flag, so that the caller can say where
// the value came from.
func SetFlag(fs *pflag.FlagSet, name, value string) error {
	err := fs.Set(name, value)
	return cmp.Or(errors.Unwrap(err), err)
}
