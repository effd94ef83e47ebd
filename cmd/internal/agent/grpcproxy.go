package agent

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/registrar"
)

// unsupportedProxyFlags maps each unsupported flag of etcd's proxy to a suggested alternative.
// These flags change client-visible behaviour, so they cannot be ignored.
var unsupportedProxyFlags = map[string]string{
	"namespace":                          "add the key prefix in each client, for example with etcd's package client/v3/namespace",
	"resolver-prefix":                    "register the proxy as a service with 'muster agent'",
	"experimental-leasing-prefix":        "use 'muster agent --etcd-prefixes' with serializable reads",
	"experimental-serializable-ordering": "use linearizable reads, or etcd's package client/v3/ordering",
}

// ignoredProxyFlags are tuning flags of etcd's proxy that have no effect here.
var ignoredProxyFlags = []string{
	"data-dir", "dial-keepalive-time", "dial-keepalive-timeout", "enable-pprof", "endpoints-auto-sync-interval", "experimental-enable-grpc-logging",
	"grpc-keepalive-interval", "grpc-keepalive-min-time", "grpc-keepalive-timeout", "max-concurrent-streams", "max-recv-bytes",
	"permit-without-stream", "resolver-ttl",
}

// grpcProxy is an agent with only the etcd endpoint, configured by the flags of `etcd grpc-proxy
// start`.
type grpcProxy struct {
	part            etcdPart
	cfg             *settings
	domain, suffix  string
	insecure, debug bool
	years           uint
}

// GRPCProxyCommand returns the `muster grpc-proxy` command.
func GRPCProxyCommand() *cobra.Command {
	g := &grpcProxy{part: etcdPart{asGRPCProxy: true}}
	g.cfg = newConfig(&g.part)
	start := &cobra.Command{
		Use:   "start",
		Short: "Run the gRPC proxy",
		Long: `Serve etcd's v3 API and forward each call to the cluster with its caller's identity. Identical watches of one user are merged,
and that user's keep-alives share a stream. This is the --etcd-listen feature of 'muster agent', with the flags of etcd's proxy.`,
		Example: `  muster grpc-proxy start --listen-addr 127.0.0.1:23790 \
    --endpoints a:2379,b:2379,c:2379`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			g.cfg.useEndpointVariables(cmd.Context(), cmd.Flags(), g.part.listen...)
			if err := g.complete(cmd); err != nil {
				return err
			}
			return runStandalone(cmd, g.cfg, g.debug)
		},
	}
	g.declare(start.Flags())
	help.Group(start, "Clients", "listen-addr allow-insecure advertise-client-url host-whitelist max-send-bytes")
	help.Group(start, "Members", "endpoints cacert cert key discovery-* insecure-*")
	help.Group(start, "TLS for clients", "cert-file key-file trusted-ca-file client-crl-file auto-tls self-signed-* tls-* listen-cipher-suites")
	help.Group(start, "Logs and metrics", "metrics-addr debug log-level log-* enable-log-rotation")
	cmd := &cobra.Command{Use: "grpc-proxy", Short: "Serve etcd's API on this host, merging watches and keep-alives"}
	cmd.AddCommand(start)
	return cmd
}

func (g *grpcProxy) declare(f *pflag.FlagSet) {
	for name, ours := range map[string]string{
		"cacert": "cacert", "cert": "cert", "key": "key", "host-whitelist": "host-whitelist", "max-send-bytes": "etcd-max-request-bytes",
		"cert-file": "etcd-cert-file", "key-file": "etcd-key-file", "trusted-ca-file": "etcd-trusted-ca-file",
		"client-crl-file": "etcd-client-crl-file", "advertise-client-url": "etcd-advertise-client-url",
	} {
		renamed := *g.cfg.schema.flags.Lookup(ours)
		renamed.Name = name
		f.AddFlag(&renamed)
	}
	f.Lookup("advertise-client-url").Usage = "client URL to report in member lists, " +
		"such as a name that several proxies share (default: the address that the client dialed)"
	p := &g.part
	f.StringSliceVar(&p.listen, "listen-addr", []string{"127.0.0.1:23790"}, "addresses to listen on for clients")
	f.StringSliceVar(&g.cfg.access.Endpoints, "endpoints", []string{registrar.DefaultEndpoint}, "the members' client addresses")
	f.StringVar(&p.metricsAddr, "metrics-addr", "", "serve /metrics and /health at this address too")
	f.StringVar(&g.domain, "discovery-srv", "", "domain whose SRV records name the members, instead of --endpoints")
	f.StringVar(&g.suffix, "discovery-srv-name", "", "suffix for the SRV service name")
	f.BoolVar(&g.insecure, "insecure-discovery", false, "also use discovered members without TLS")
	f.BoolVar(&g.cfg.access.AnyCertificate, "insecure-skip-tls-verify", false, "do not verify the members' certificates")
	f.BoolVar(&p.tls.Auto, "auto-tls", false, "serve TLS with a self-signed certificate")
	f.UintVar(&g.years, "self-signed-cert-validity", 1, "validity in years of the --auto-tls certificate")
	f.StringSliceVar(&p.tls.CipherSuites, "listen-cipher-suites", nil, "cipher suites for clients that use TLS 1.2")
	f.StringVar(&p.tls.MinVersion, "tls-min-version", "TLS1.2", "minimum TLS version for clients")
	f.StringVar(&p.tls.MaxVersion, "tls-max-version", "", "maximum TLS version for clients")
	g.cfg.addAllowInsecure(f)
	g.cfg.log.AddFlags(f)
	f.BoolVar(&g.debug, "debug", false, "log at debug level")
	for _, name := range slices.AppendSeq(slices.Clone(ignoredProxyFlags), maps.Keys(unsupportedProxyFlags)) {
		switch name {
		case "enable-pprof", "experimental-enable-grpc-logging", "experimental-serializable-ordering", "permit-without-stream":
			f.Bool(name, false, "accepted for compatibility with etcd's proxy")
		default:
			f.String(name, "", "accepted for compatibility with etcd's proxy")
		}
		f.Lookup(name).Hidden = true
	}
}

// The method complete applies those flags that do not map directly to a field of the configuration.
func (g *grpcProxy) complete(cmd *cobra.Command) (err error) {
	err = bindAllowInsecure(cmd.Flags())
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if remedy := unsupportedProxyFlags[f.Name]; remedy != "" && f.Value.String() != f.DefValue {
			err = errors.Join(err, fmt.Errorf("--%s is not supported: %s", f.Name, remedy))
		} else if slices.Contains(ignoredProxyFlags, f.Name) {
			cmd.PrintErrf("--%s has no effect in this proxy\n", f.Name)
		}
	})
	g.part.tls.AutoValid = time.Duration(min(g.years, 100)) * 365 * 24 * time.Hour
	if err == nil && g.domain != "" {
		if g.cfg.access.Endpoints, err = connect.Discover(cmd.Context(), g.domain, g.suffix, g.insecure, cmd.ErrOrStderr()); err != nil {
			return fmt.Errorf("--discovery-srv: %w", err)
		}
	}
	return err
}
