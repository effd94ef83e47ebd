package config

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/typo"
)

// Variables describes the environment variables that a program reads.
type Variables struct {
	Flags *pflag.FlagSet
	// Prefixes begin the variables of all flags. Without any, only the variables that all daemons
	// share apply.
	Prefixes []string
	// Client is true for ctl, which lacks the daemons' variables for logs and tokens.
	Client bool
	// Settled lists the flags that need no variable, such as those that a file has set.
	Settled []string
}

// namesOf returns the variables that set a flag, or stand in for it.
func (v Variables) namesOf(flag string) (names []string) {
	for _, prefix := range v.Prefixes {
		names = append(names, Variable(prefix, flag))
	}
	switch {
	case flag == "endpoints":
		names = append(names, "MUSTER_ENDPOINTS", "ETCDCTL_ENDPOINTS")
	case v.Client:
	case strings.HasSuffix(flag, "enroll-file"):
		names = append(names, Variable(Prefix, strings.TrimSuffix(flag, "file")+"token"))
	case strings.Contains(flag, "log-"), flag == "allow-insecure":
		names = append(names, Variable(Prefix, flag))
	}
	return names
}

// Check returns an error for each unknown variable that one character separates from the variable
// of an unset flag. The program would otherwise use that flag's default, which may be another
// cluster or an empty directory. Call it after all sources have set their flags.
func (v Variables) Check(env Env) error {
	known := map[string]bool{}
	var missing []string
	v.Flags.VisitAll(func(f *pflag.Flag) {
		names := v.namesOf(f.Name)
		isSet := f.Changed || f.Name == "help" || slices.Contains(v.Settled, f.Name)
		for _, name := range names {
			known[name], isSet = true, isSet || env[name] != ""
		}
		if !isSet {
			missing = append(missing, names...)
		}
	})
	if !v.Client {
		known["ETCDCTL_ENDPOINT"] = true // the v2 commands read it
	}

	var errs []error
	for _, name := range slices.Sorted(maps.Keys(env)) {
		// Without the project's name, MASTER_KEY would be a misspelling.
		isOurs := strings.HasPrefix(name, "MUSTER") || strings.HasPrefix(name, "ETCD")
		if !isOurs || known[name] || env[name] == "" || IsForClients(name) || isServiceLink(name, env[name]) {
			continue
		}
		isMeant := func(meant string) bool { return typo.Distance(strings.ToUpper(name), meant) <= 1 }
		if i := slices.IndexFunc(missing, isMeant); i >= 0 {
			errs = append(errs, fmt.Errorf("unknown environment variable %s: rename it to %s, or unset it",
				name, missing[i]))
		}
	}
	return Invalid(errors.Join(errs...))
}

// CheckDaemon is [Variables.Check] for the process's environment and a daemon without a file.
func CheckDaemon(fs *pflag.FlagSet, prefixes ...string) error {
	return Variables{Flags: fs, Prefixes: prefixes}.Check(ParseEnv(os.Environ()))
}

var (
	forClients = lazyregexp.New(`^(MUSTER_(ENDPOINTS|CACERT|CERT|KEYS?|USER|PASSWORD_FILE|HTTP_TOKEN|INSTANCES|` +
		`LOCK_TOKEN|ITEM(_ID|_TOKEN|_ATTEMPT)?|MESSAGE_SEQ|REGISTRAR_(URL|SOCKET))|ETCD_LOCK_(KEY|REV)|` +
		`ETCD_WATCH_(ACTION|EVENT_TYPE|KEY|MODIFIED_INDEX|REVISION|VALUE))$`)
	serviceLink = lazyregexp.New(`_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_[A-Z]+)?)$`)
	linkAddress = lazyregexp.New(`^(tcp|udp|sctp)://`)
)

// IsForClients reports whether a variable is one that Muster's clients read, or that Muster passes
// to the commands that it runs. Any program may inherit these.
func IsForClients(name string) bool { return forClients.MatchString(name) }

// isServiceLink reports whether Kubernetes has derived a variable from the name of a Service.
func isServiceLink(name, value string) bool {
	return serviceLink.MatchString(name) || (strings.HasSuffix(name, "_PORT") && linkAddress.MatchString(value))
}

// IsList reports whether a flag takes several items.
func IsList(f *pflag.Flag) bool {
	_, ok := f.Value.(List)
	return ok || f.Name == "initial-cluster" || f.Value.Type() == "stringSlice"
}

// checkTyping returns an error if a variable's value has a trailing comment or misplaced
// punctuation. The environment files of systemd and Docker pass on both. The error does not quote
// the value, which may be a secret.
func checkTyping(f *pflag.Flag, name, value string) error {
	switch f.Name {
	case "password", "discovery-password", "node-meta", "service": // these may hold any text
		return nil
	case "user", "username", "discovery-user":
		value, _, _ = strings.Cut(value, ":") // a password follows
	}

	problem, remedy := typo.Punctuation(value, IsList(f))
	flagHelps := !f.Hidden
	if typo.HasComment(value) {
		problem, remedy = endsInComment, "put the comment on its own line"
		flagHelps = flagHelps && !locatesData.MatchString(f.Name)
	}
	if problem == "" {
		return nil
	}
	if flagHelps {
		remedy += ", or use --" + f.Name + " if the value is right"
	}
	return fmt.Errorf("environment variable %s %s: %s", name, problem, remedy)
}

const endsInComment = "ends in a comment, which would be a part of its value"

// locatesData matches the flags for which a mistyped value selects a new directory or identity.
var locatesData = lazyregexp.New(`(^|-)(dir|name)$|^(to|node|admin-profile)$`)

// CheckArguments returns an error for each directory or name on the command line that ends in a
// comment. [Bind] includes this check.
func CheckArguments(fs *pflag.FlagSet) error {
	var errs []error
	fs.Visit(func(f *pflag.Flag) { errs = append(errs, checkArgument(f)) })
	return errors.Join(errs...)
}

// checkArgument returns an error if a directory or name on the command line ends in a comment. A
// unit with "--data-dir ${DIR}" passes on the comments of its environment file.
func checkArgument(f *pflag.Flag) error {
	if !locatesData.MatchString(f.Name) || !typo.HasComment(f.Value.String()) {
		return nil
	}

	remedy := "remove the comment, or create the directory if it is a part of its name"
	if f.Name == "node" || strings.HasSuffix(f.Name, "name") {
		remedy = "remove the comment"
	}
	return Invalid(fmt.Errorf("--%s %s: %s", f.Name, endsInComment, remedy))
}
