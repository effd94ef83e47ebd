package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/process/dnsport"
)

// checkStart returns the errors that would stop the parts from starting, such as a port that is in
// use. It runs before a token is spent.
func (a *agent) checkStart(ctx context.Context) error {
	errs := []error{config.Invalid(a.cfg.checkFiles())}
	for _, l := range a.cfg.addresses() {
		err := a.sockets.Check(splitAddress(l.Address))
		if l.Flag == "dns-listen" {
			// Whether another Muster process keeps this address is settled at the start.
			err = a.checkDNS(l.Address)
			if dnsport.IsHeld(ctx, l.Address) {
				continue
			}
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("--%s: %w", l.Flag, err))
		}
	}
	return errors.Join(errs...)
}

// addresses returns the configured listening addresses.
func (c *settings) addresses() (list []listener) {
	add := func(flag string, addresses ...string) {
		for _, address := range addresses {
			if address != "" {
				list = append(list, listener{flag, strings.TrimPrefix(address, "https://")})
			}
		}
	}
	for _, p := range c.parts {
		switch p := p.(type) {
		case *dnsPart:
			add("dns-listen", p.server.Listen)
		case *registrarPart:
			add("api-http", p.cfg.API.HTTP)
			if p.cfg.API.Unix != "" {
				add("api-unix", "unix://"+p.cfg.API.Unix)
			}
		case *httpPart:
			add("http-listen", p.listen...)
		case *metricsPart:
			add("metrics-listen", p.listen)
		case *gatewayPart:
			add("gateway-listen", p.listen)
		case *consulPart:
			add("consul-listen", p.listen...)
		case *etcdPart:
			add("etcd-listen", p.listen...)
		}
	}
	return list
}

// checkFiles returns the errors of the files with passwords and certificates that the parts read.
func (c *settings) checkFiles() error {
	errs := []error{c.callers.checkPasswordFile()}
	for _, p := range c.parts {
		switch p := p.(type) {
		case *consulPart:
			_, err := p.remote.loadTLS(slog.New(slog.DiscardHandler))
			errs = append(errs, err)
		case *etcdPart:
			errs = append(errs, p.loadTLS())
		}
	}
	return errors.Join(errs...)
}

// checkDNS returns an error if DNS cannot be served at the address.
func (a *agent) checkDNS(address string) error {
	if err := a.sockets.Check("tcp", address); err != nil {
		return err
	}
	return a.sockets.Check("udp", address)
}
