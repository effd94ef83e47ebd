package ctlv2

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/cli/ctl"
	"github.com/musterhq/muster/cmd/internal/cli/ctlv2/client"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/sdk"
)

// globals holds the flags shared by all commands.
type globals struct {
	endpoints, endpoint, peers string
	discoveryDomain            string
	discoveryName              string
	insecureDiscovery          bool
	noSync, debug              bool
	output                     string
	cert, key, ca              string
	user                       string
	timeout, totalTimeout      time.Duration

	flags *pflag.FlagSet
}

// defaultEndpoints includes etcd's legacy port 4001, as in etcdctl.
const defaultEndpoints = "http://127.0.0.1:2379,http://127.0.0.1:4001"

var outputs = []string{"simple", "extended", "json"}

// GlobalFlags returns a new set of the flags that all subcommands accept.
func GlobalFlags() *pflag.FlagSet {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	new(globals).register(flags)
	return flags
}

func (g *globals) register(f *pflag.FlagSet) {
	g.flags = f
	f.StringVar(&g.endpoints, "endpoints", "", "comma-separated member URLs (default "+defaultEndpoints+")")
	f.StringVar(&g.endpoint, "endpoint", "", "alias for --endpoints")
	f.StringVarP(&g.peers, "peers", "C", "", "alias for --endpoints")
	f.StringVarP(&g.discoveryDomain, "discovery-srv", "D", "", "domain to query for SRV records that list the members")
	f.StringVar(&g.discoveryName, "discovery-srv-name", "", "suffix of the SRV service name")
	f.BoolVar(&g.insecureDiscovery, "insecure-discovery", false, "accept endpoints without TLS from the SRV records of --discovery-srv")
	f.BoolVar(&g.noSync, "no-sync", false, "use the given endpoints instead of those that the cluster advertises")
	f.BoolVar(&g.debug, "debug", false, "write each request to stderr as a curl command")
	f.StringVarP(&g.output, "output", "o", "simple", "output format: simple, extended or json")
	f.StringVar(&g.cert, "cert-file", "", "client certificate file")
	f.StringVar(&g.key, "key-file", "", "client key file")
	f.StringVar(&g.ca, "ca-file", "", "file of CA certificates for verifying servers")
	f.StringVarP(&g.user, "username", "u", "", "log in as NAME[:PASSWORD]; prompts for the password if it is omitted")
	f.DurationVar(&g.timeout, "timeout", 2*time.Second, "timeout for a member to start responding")
	f.DurationVar(&g.totalTimeout, "total-timeout", 5*time.Second, "timeout for the whole command, except for watches")
	f.String("api", "2", "etcd API version: 2, or 3 for the full set of commands")
}

// resolve sets each flag that was not on the command line from its environment variable. A
// misspelled variable is an error, except under the name etcdctl.
func (g *globals) resolve() error {
	if err := config.Bind(g.flags, config.Prefixed(config.Getenv, clientenv.Prefixes[:]...)); err != nil {
		return badArgs("%v", err)
	}
	var settled []string
	if cmp.Or(g.endpoints, g.endpoint, g.peers, config.Getenv(clientenv.MusterEndpoints)) != "" {
		settled = []string{"endpoints", "endpoint", "peers"}
	}
	if err := connect.CheckVariables(g.flags, os.Environ(), settled...); err != nil && !ctl.AsEtcdctl(os.Args[0]) {
		return badArgs("%v", err)
	}
	if !slices.Contains(outputs, g.output) {
		return badArgs("Unsupported output format: %s; choose %s", g.output, strings.Join(outputs, ", "))
	}
	return nil
}

// resolveEndpoints returns the endpoints as URLs.
func (g *globals) resolveEndpoints(ctx context.Context, warnings io.Writer) ([]string, error) {
	shared := strings.TrimSpace(config.Getenv(clientenv.MusterEndpoints))
	all := strings.Split(cmp.Or(g.endpoints, g.endpoint, g.peers, shared, defaultEndpoints), ",")
	if g.discoveryDomain != "" {
		var err error
		if all, err = ctl.Discover(ctx, g.discoveryDomain, g.discoveryName, g.insecureDiscovery, warnings); err != nil {
			return nil, err
		}
	}
	for i, e := range all {
		all[i] = strings.TrimSpace(e)
		if !strings.Contains(e, "://") {
			all[i] = "http://" + all[i]
		}
	}
	return all, nil
}

// config returns the client configuration that the flags describe.
func (g *globals) config(ctx context.Context, v *invocation) (client.Config, error) {
	cfg := client.Config{Timeout: g.timeout, DialTimeout: g.totalTimeout}
	if g.debug {
		cfg.Debug = v.err
	}
	var err error
	if cfg.Endpoints, err = g.resolveEndpoints(ctx, v.err); err != nil {
		return cfg, err
	}
	if cfg.TLS, err = sdk.LoadTLS(g.ca, g.cert, g.key); err != nil {
		return cfg, fmt.Errorf("--ca-file, --cert-file and --key-file: %w", err)
	}
	if g.discoveryDomain != "" && !g.insecureDiscovery {
		cfg.TLS.ServerName = g.discoveryDomain
	}
	if g.user != "" {
		cfg.Username, cfg.Password, err = v.credentials("Password: ", g.user)
	}
	return cfg, err
}
