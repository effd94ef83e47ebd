package ctl

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/internal/support/calltimeout"
	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/sdk"
)

// config returns the client configuration that the flags describe.
func (g *globals) config(ctx context.Context, v *invocation) (sdk.Config, error) {
	for _, f := range []struct{ name, value string }{{"cert", g.cert}, {"key", g.key}, {"cacert", g.cacert}} {
		if f.value == "" && g.flags.Changed(f.name) {
			return sdk.Config{}, badArgs("empty string is passed to --%s option", f.name)
		}
	}
	if err := g.checkLogin(); err != nil {
		return sdk.Config{}, err
	}
	endpoints, err := g.resolveEndpoints(ctx, v)
	if err != nil {
		return sdk.Config{}, err
	}
	if endpoints, err = g.findProfile(endpoints); err != nil {
		return sdk.Config{}, err
	}
	if endpoints, err = g.findAgent(ctx, endpoints); err != nil {
		return sdk.Config{}, err
	}
	to := g.access()
	to.Endpoints, to.Ask = endpoints, func() (string, error) { return askPassword(v) }
	cfg, err := to.Config()
	if f := (*failure)(nil); errors.As(err, &f) { // the password prompt failed
		return cfg, err
	} else if err != nil {
		return cfg, wrapFailure(exitArgs, "", err)
	}
	cfg.Timeout, cfg.MaxMsgSize, cfg.Dial = g.commandTimeout, g.maxReceiveBytes, g.dialer(endpoints)
	cfg.Internal.FindsAgent = g.route != nil && !g.route.HasAgent // the agent may be starting
	cfg.Internal.Dial = append(cfg.Internal.Dial, calltimeout.DialOption())
	cfg.Logger = slog.New(slog.DiscardHandler) // commands report outages themselves
	if g.debug {
		cfg.Logger = slog.New(slog.NewTextHandler(v.err, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return cfg, nil
}

// access returns the TLS and login settings from the flags and the profile, without the endpoints.
func (g *globals) access() connect.Access {
	a := connect.Access{
		CA: g.cacert, Cert: g.cert, Key: g.key, Said: "--cacert, --cert and --key",
		TLS: !g.insecureTransport, AnyCertificate: g.insecureSkipVerify, User: g.user, Password: g.password,
		Profile: g.profile, Anonymous: g.token != "",
	}
	if g.discoveryDomain != "" && !g.insecureDiscovery {
		a.ServerName = g.discoveryDomain
	}
	return a
}

// tlsConfig returns the TLS configuration, or nil if neither a flag nor a profile enables TLS. It
// knows the profile only after a call of config.
func (g *globals) tlsConfig() (*tls.Config, error) { return g.access().TLSConfig() }

// resolveEndpoints returns the endpoints from --discovery-srv if it is set, and otherwise from
// --endpoints.
func (g *globals) resolveEndpoints(ctx context.Context, v *invocation) ([]string, error) {
	if g.discoveryDomain == "" {
		endpoints, err := sdk.ParseEndpoints(g.endpoints...)
		if err == nil && len(endpoints) == 0 {
			err = errors.New("--endpoints is empty: specify at least one member address, such as 127.0.0.1:2379")
		}
		g.endpoints = endpoints
		return endpoints, wrapFailure(exitArgs, "", err)
	}
	ctx, cancel := context.WithTimeout(ctx, g.commandTimeout)
	defer cancel()
	found, err := Discover(ctx, g.discoveryDomain, g.discoveryName, g.insecureDiscovery, v.err)
	if err != nil {
		return nil, err
	}
	g.endpoints = found
	return found, nil
}

// Discover is like [connect.Discover], but returns an error with advice for the user.
func Discover(ctx context.Context, domain, name string, insecure bool, warnings io.Writer) ([]string, error) {
	found, err := connect.Discover(ctx, domain, name, insecure, warnings)
	if err != nil {
		return nil, &failure{
			code: exitError, text: fmt.Sprintf("--discovery-srv %s: no usable SRV record for etcd-client", domain),
			hint: fmt.Sprintf("create SRV records for _etcd-client._tcp.%s, or specify the members with --endpoints", domain), cause: err,
		}
	}
	return found, nil
}

// checkLogin rejects incomplete or conflicting login flags.
func (g *globals) checkLogin() error {
	switch {
	case g.token != "" && g.user != "":
		return badArgs("--auth-jwt-token and --user cannot be used together")
	case g.password == "" && g.flags.Changed("password"):
		return &failure{code: exitArgs, text: "--password is empty", hint: "if the password comes from a shell variable, check that the variable is set; omit the flag to be prompted"}
	case g.user == "" && g.password != "":
		return badArgs("--password requires --user")
	}
	return nil
}

// dialer returns a dial function that applies --dial-timeout and the keep-alive flags. It returns
// nil for Unix sockets, which the SDK dials itself.
func (g *globals) dialer(endpoints []string) func(context.Context, string) (net.Conn, error) {
	if slices.ContainsFunc(endpoints, func(e string) bool { return strings.HasPrefix(e, "unix") }) {
		return nil
	}
	d := &net.Dialer{Timeout: g.dialTimeout, KeepAliveConfig: net.KeepAliveConfig{
		Enable: g.keepAliveTime > 0, Idle: g.keepAliveTime, Interval: g.keepAliveTimeout / 3, Count: 3,
	}}
	return func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) }
}

// withScheme adds a scheme to an endpoint that has none: "https://" if secure is true, and
// otherwise "http://".
func withScheme(endpoint string, secure bool) string {
	switch {
	case strings.Contains(endpoint, "://"):
		return endpoint
	case secure:
		return "https://" + endpoint
	}
	return "http://" + endpoint
}
