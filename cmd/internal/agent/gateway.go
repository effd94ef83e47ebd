package agent

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/agent/tcpproxy"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/cmd/internal/support/help"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/registrar"
)

// gatewayPart proxies TCP connections to the members. TLS terminates at the members, so client
// certificates work through it.
type gatewayPart struct {
	standalone     bool // set for `muster gateway start`, where the part is always enabled
	listen         string
	retry          time.Duration
	domain, suffix string
	insecure       bool
}

func (p *gatewayPart) declare(s *schema) {
	s.flags.StringVar(&p.listen, "gateway-listen", "", "address on which to accept TCP connections and proxy them to the members, where TLS terminates")
	p.addFlags(s.flags, "gateway-")
}

func (p *gatewayPart) addFlags(f *pflag.FlagSet, prefix string) {
	f.DurationVar(&p.retry, prefix+"retry-delay", time.Minute, "how long to prefer other members after a member was unreachable")
	f.StringVar(&p.domain, prefix+"discovery-srv", "", "domain whose _etcd-client-ssl._tcp SRV records list the members; replaces --endpoints")
	f.StringVar(&p.suffix, prefix+"discovery-srv-name", "", "suffix for the SRV service name; x selects _etcd-client-ssl-x._tcp")
	f.BoolVar(&p.insecure, prefix+"insecure-discovery", false, "also use members without TLS, from _etcd-client._tcp records")
}

// flag returns the name of the address flag.
func (p *gatewayPart) flag() string {
	if p.standalone {
		return "listen-addr"
	}
	return "gateway-listen"
}

func (p *gatewayPart) isEnabled() bool { return p.standalone || p.listen != "" }

func (p *gatewayPart) validate(c *settings) error {
	if !p.isEnabled() || p.domain != "" || c.enroll.stored != nil { // an identity works only over TLS
		return nil
	}
	return p.checkEndpoints(c, c.access.Endpoints)
}

// checkEndpoints returns an error if the gateway would offer a member without TLS to the network.
func (p *gatewayPart) checkEndpoints(c *settings, endpoints []string) error {
	isPlain := func(e string) bool {
		// The agent's own TLS settings apply to an endpoint without a scheme.
		return !strings.HasPrefix(e, "https://") && (strings.Contains(e, "://") || c.access.CA == "")
	}
	if !slices.ContainsFunc(endpoints, isPlain) {
		return nil
	}
	return c.checkPlain(p.flag(), []string{p.listen}, "use only https:// endpoints")
}

func (p *gatewayPart) start(ctx context.Context, a *agent) error {
	if !p.isEnabled() {
		return nil
	}
	members, err := p.members(ctx, a)
	if err != nil {
		return err
	}
	proxy := &tcpproxy.Proxy{Endpoints: members, RetryDelay: p.retry, Logger: a.log}
	if !a.cfg.allowInsecure {
		proxy.IsRemote = access.IsRemote
		if isExposed(p.listen) {
			if err := proxy.CheckRemote(ctx); err != nil {
				return fmt.Errorf("--endpoints: %w", err)
			}
		}
	}
	l, err := a.listen(p.flag(), p.listen)
	if err != nil {
		return err
	}
	if a.identity != nil && p.domain == "" {
		proxy.Current = func() []string {
			current, _ := hostPorts(a.access().Endpoints) // a member may also have a Unix socket
			return current
		}
	}
	a.spawn(ctx, func(ctx context.Context) error { return proxy.Serve(ctx, l) })
	a.spawn(ctx, func(ctx context.Context) error {
		if err := proxy.Check(ctx); err != nil {
			return fmt.Errorf("--endpoints: %w", err)
		}
		a.log.Info("ready to proxy client requests", "address", l.Addr().String(), "endpoints", members)
		return nil
	})
	return nil
}

// members returns the members' addresses in the form host:port.
func (p *gatewayPart) members(ctx context.Context, a *agent) (members []string, err error) {
	endpoints := a.access().Endpoints
	if p.domain != "" {
		if endpoints, err = connect.Discover(ctx, p.domain, p.suffix, p.insecure, io.Discard); err != nil {
			return nil, fmt.Errorf("--discovery-srv: %s has no records of members with TLS (--insecure-discovery accepts others): %w", p.domain, err)
		}
		if err := p.checkEndpoints(a.cfg, endpoints); err != nil {
			return nil, config.Invalid(err)
		}
	}
	return hostPorts(endpoints)
}

// hostPorts returns the endpoints that have the form host:port, and an error if there are others.
func hostPorts(endpoints []string) (members []string, invalid error) {
	for _, e := range endpoints {
		if _, rest, ok := strings.Cut(e, "://"); ok {
			e = strings.TrimSuffix(rest, "/")
		}
		if _, _, err := net.SplitHostPort(e); err != nil {
			invalid = cmp.Or(invalid, fmt.Errorf("--endpoints: %q is not host:port", e))
			continue
		}
		members = append(members, e)
	}
	return members, invalid
}

// GatewayCommand returns the `muster gateway` command, which runs the agent with only the TCP proxy
// enabled.
func GatewayCommand() *cobra.Command {
	p := &gatewayPart{standalone: true}
	c := newConfig(p)
	c.log.Format, c.log.EtcdConsole = "json", true // like etcd's gateway
	start := &cobra.Command{
		Use:   "start",
		Short: "Run the TCP gateway",
		Long: `Proxy TCP connections to the members in round-robin order, skipping unreachable members. TLS terminates at the members,
so their certificates must be valid for the gateway's name. etcd's client and the SDK do not need a gateway, because
they accept a list of members.

On a network address, the gateway needs https:// endpoints, or --allow-insecure.`,
		Example: `  muster gateway start --listen-addr 127.0.0.1:23790 \
    --endpoints a:2379,b:2379,c:2379`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.useEndpointVariables(cmd.Context(), cmd.Flags(), p.listen)
			if p.domain != "" { // --endpoints is unused and may be empty
				c.access.Endpoints = []string{registrar.DefaultEndpoint}
			}
			if err := bindAllowInsecure(cmd.Flags()); err != nil {
				return err
			}
			return runStandalone(cmd, c, false)
		},
	}
	f := start.Flags()
	f.StringVar(&p.listen, "listen-addr", "127.0.0.1:23790", "address to listen on for clients")
	f.StringSliceVar(&c.access.Endpoints, "endpoints", []string{registrar.DefaultEndpoint}, "the members' client addresses")
	p.addFlags(f, "")
	c.addAllowInsecure(f)
	c.log.AddFlags(f)
	help.Group(start, "Logs", "log-level log-* enable-log-rotation")
	cmd := &cobra.Command{Use: "gateway", Short: "Proxy TCP connections to the members, for clients that accept only one address"}
	cmd.AddCommand(start)
	return cmd
}
