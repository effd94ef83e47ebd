package ctl

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"

	"github.com/musterhq/muster/internal/cli/connect"
	"github.com/musterhq/muster/sdk"
)

// config is what the flags say about how to connect.
func (g *globals) config(ctx context.Context, v *invocation) (sdk.Config, error) {
	for _, f := range []struct{ name, value string }{{"cert", g.cert}, {"key", g.key}, {"cacert", g.cacert}} {
		if f.value == "" && g.flags.Changed(f.name) {
			return sdk.Config{}, badArgs("empty string is passed to --%s option", f.name)
		}
	}
	if err := g.checkLogin(); err != nil {
		return sdk.Config{}, err
	}
	endpoints, err := g.members(ctx, v)
	if err != nil {
		return sdk.Config{}, err
	}
	to := g.access()
	to.Endpoints, to.Ask = endpoints, func() (string, error) { return askPassword(v) }
	cfg, err := to.Config()
	if told := (*failure)(nil); errors.As(err, &told) { // of a password that wasn't to be had
		return cfg, err
	} else if err != nil {
		return cfg, failed(exitArgs, "", err)
	}
	cfg.Timeout, cfg.MaxMsgSize, cfg.Dial = g.commandTimeout, g.maxReceiveBytes, g.dialer(endpoints)
	if g.debug {
		cfg.Logger = slog.New(slog.NewTextHandler(v.err, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return cfg, nil
}

// access is what the flags say, but for the endpoints.
func (g *globals) access() connect.Access {
	a := connect.Access{
		CA: g.cacert, Cert: g.cert, Key: g.key, Said: "--cacert, --cert and --key",
		TLS: !g.insecureTransport, AnyCertificate: g.insecureSkipVerify, User: g.user, Password: g.password,
	}
	if g.discoveryDomain != "" && !g.insecureDiscovery {
		a.ServerName = g.discoveryDomain
	}
	return a
}

// tlsConfig is nil where nothing asks for TLS.
func (g *globals) tlsConfig() (*tls.Config, error) { return g.access().TLSConfig() }

// members lists the endpoints: those of --discovery-srv if it is given.
func (g *globals) members(ctx context.Context, v *invocation) ([]string, error) {
	if g.discoveryDomain == "" {
		endpoints, err := sdk.ParseEndpoints(g.endpoints...)
		if err == nil && len(endpoints) == 0 {
			err = errors.New("--endpoints is empty: name members, such as 127.0.0.1:2379")
		}
		g.endpoints = endpoints
		return endpoints, failed(exitArgs, "", err)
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

// Discover finds members by the SRV records of a domain, as connect.Discover does it, with an error for the user.
func Discover(ctx context.Context, domain, name string, insecure bool, warnings io.Writer) ([]string, error) {
	found, err := connect.Discover(ctx, domain, name, insecure, warnings)
	if err != nil {
		return nil, &failure{
			code: exitError, text: fmt.Sprintf("--discovery-srv %s: no usable SRV record for etcd-client", domain),
			hint: fmt.Sprintf("publish _etcd-client._tcp.%s, or name members with --endpoints", domain), cause: err,
		}
	}
	return found, nil
}

// checkLogin refuses flags that say nothing, or two things, about who asks.
func (g *globals) checkLogin() error {
	switch {
	case g.token != "" && g.user != "":
		return badArgs("--auth-jwt-token and --user are both given; choose one")
	case g.password == "" && g.flags.Changed("password"):
		return &failure{code: exitArgs, text: "--password is empty", hint: "is the variable set that it comes from? Leave the flag out to be asked"}
	case g.user == "" && g.password != "":
		return badArgs("--password without --user; give both")
	}
	return nil
}

// dialer applies --dial-timeout and the keep-alive flags. Unix sockets have no use for them, and sdk dials those.
func (g *globals) dialer(endpoints []string) func(context.Context, string) (net.Conn, error) {
	for _, e := range endpoints {
		if strings.HasPrefix(e, "unix") {
			return nil
		}
	}
	d := &net.Dialer{Timeout: g.dialTimeout, KeepAliveConfig: net.KeepAliveConfig{
		Enable: g.keepAliveTime > 0, Idle: g.keepAliveTime, Interval: g.keepAliveTimeout / 3, Count: 3,
	}}
	return func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) }
}
