package ctl

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/process/config"
)

// globals holds the flags shared by all commands.
type globals struct {
	endpoints      []string
	format         string
	hex            bool
	debug          bool
	commandTimeout time.Duration
	dialTimeout    time.Duration

	keepAliveTime    time.Duration
	keepAliveTimeout time.Duration
	maxRequestBytes  int
	maxReceiveBytes  int

	insecureTransport  bool
	insecureSkipVerify bool
	insecureDiscovery  bool
	cert, key, cacert  string

	user, password, token string

	discoveryDomain, discoveryName string

	api string
	// isEtcdctl is set if the program runs under that name, and must behave as etcd's does.
	isEtcdctl bool

	profileChoice string
	// profile is the profile in use, or nil. It is set by config.
	profile       *profile.Profile
	profileSought bool
	// profileEndpoints is set if the endpoints come from a profile.
	profileEndpoints bool
	// ownEndpoints is set if they come from a command's argument.
	ownEndpoints bool
	// route is nil unless the command has looked for the host's agent.
	route *localnode.Route

	flags *pflag.FlagSet
}

func (g *globals) register(root *cobra.Command) {
	f := root.PersistentFlags()
	g.flags, g.isEtcdctl = f, root.Name() == "etcdctl"
	usage := "comma-separated member addresses: host:port, http://, https:// or unix://"
	if !g.isEtcdctl {
		usage += "; a profile, or else this host's agent, replaces the default"
	}
	f.StringSliceVar(&g.endpoints, "endpoints", []string{localnode.Port}, usage)
	f.StringVarP(&g.format, "write-out", "w", "simple",
		"output format: fields, json, protobuf, simple or table; without it, lists typed at a shell are columns")
	f.BoolVar(&g.hex, "hex", false, "print keys, values and ids in hexadecimal")
	f.BoolVar(&g.debug, "debug", false, "log client activity to stderr")
	f.DurationVar(&g.commandTimeout, "command-timeout", 5*time.Second, "timeout for each request, including connecting")
	f.DurationVar(&g.dialTimeout, "dial-timeout", 2*time.Second, "timeout for each connection attempt")
	f.DurationVar(&g.keepAliveTime, "keepalive-time", 2*time.Second, "idle time after which the connection is probed")
	f.DurationVar(&g.keepAliveTimeout, "keepalive-timeout", 6*time.Second, "timeout for keep-alive probes")
	f.IntVar(&g.maxRequestBytes, "max-request-bytes", 0, "maximum request size in bytes (0: 2 MiB)")
	f.IntVar(&g.maxReceiveBytes, "max-recv-bytes", 0, "maximum response size in bytes (0: unlimited)")
	f.BoolVar(&g.insecureTransport, "insecure-transport", true, "use plaintext for endpoints without http:// or https://")
	f.BoolVar(&g.insecureDiscovery, "insecure-discovery", true, "accept endpoints without TLS from the SRV records of --discovery-srv")
	f.BoolVar(&g.insecureSkipVerify, "insecure-skip-tls-verify", false, "accept any server certificate (for tests only)")
	f.StringVar(&g.cert, "cert", "", "client certificate file")
	f.StringVar(&g.key, "key", "", "client key file")
	f.StringVar(&g.cacert, "cacert", "", "file of CA certificates for verifying servers")
	f.StringVar(&g.user, "user", "", "log in as NAME[:PASSWORD]; prompts for the password if it is omitted")
	f.StringVar(&g.password, "password", "", "password for --user")
	f.StringVar(&g.token, "auth-jwt-token", "", "authentication token to use instead of --user and --password")
	f.StringVarP(&g.discoveryDomain, "discovery-srv", "d", "", "domain to query for SRV records that list the members; replaces --endpoints")
	f.StringVar(&g.discoveryName, "discovery-srv-name", "", "suffix of the SRV service name, for --discovery-srv")
	f.StringVar(&g.api, "api", "3", "etcd API version: 3, or 2 for the legacy etcdctl v2 commands")
	f.StringVar(&g.profileChoice, "profile", "", `profile to connect with: a name, a directory's path, or "none"; see 'profile --help'`)
	_ = root.RegisterFlagCompletionFunc("profile", completeProfiles) // fails only if the flag does not exist
	complete(root, "write-out", "fields", "json", "protobuf", "simple", "table")
	groupGlobals(root)
}

// groupGlobals groups the global flags in the help of a command that has them as its own.
func groupGlobals(cmd *cobra.Command) {
	usual := help.GettingStarted
	if cmd.Name() == "etcdctl" {
		usual = "Usual global flags" // as in etcd, -h prints the whole page
	}

	help.Group(cmd, usual, "endpoints profile user write-out command-timeout")
	help.Group(cmd, "Credentials and TLS", "password auth-jwt-token cacert cert key insecure-transport insecure-skip-tls-verify")
	help.Group(cmd, "Connection", "dial-timeout keepalive-* max-request-bytes max-recv-bytes discovery-* insecure-discovery")
	help.Group(cmd, "Other global flags", "hex debug api")
}

// complete registers the shell completions of a flag.
func complete(cmd *cobra.Command, flag string, values ...string) {
	err := cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
	if err != nil {
		panic(fmt.Sprintf("ctl: completion of --%s: %v", flag, err)) // the flag does not exist
	}
}

// resolve sets each flag that was not on the command line from its environment variable, and warns
// about unknown variables. A misspelled one is an error, except under the name etcdctl.
func (g *globals) resolve(environ []string, warnings io.Writer) error {
	err := connect.SetFlags(g.flags, environ)
	if err == nil && !g.isEtcdctl {
		err = connect.CheckVariables(g.flags, environ)
	}
	if conflict := (*connect.Conflict)(nil); errors.As(err, &conflict) {
		return &failure{code: exitArgs, text: err.Error(), hint: "no request was sent; specify --endpoints, or unset one of the two environment variables"}
	}
	if err != nil {
		return badArgs("%v", err)
	}
	connect.WarnOfVariables(g.flags, environ, warnings, "WATCH_KEY", "WATCH_RANGE_END")
	if g.api != "3" {
		return badArgs("cannot use --api %s here: the version must be 2 or 3, and --api 2 must come before the command name", g.api)
	}
	return nil
}

// watchRange returns the key and range end that the environment sets for the watch command.
func watchRange() (key, end string) {
	for _, prefix := range connect.Prefixes {
		if key == "" {
			key, end = config.Getenv(prefix+"WATCH_KEY"), config.Getenv(prefix+"WATCH_RANGE_END")
		}
	}
	return key, end
}
