package agent

import (
	"errors"
	"fmt"
	"strings"
)

// checkStart returns the errors that would stop the parts from starting, such as a port that is in
// use. It runs before a token is spent.
func (a *agent) checkStart() error {
	errs := []error{a.cfg.callers.checkPasswordFile()}
	check := func(flag string, addresses ...string) {
		for _, address := range addresses {
			if address == "" {
				continue
			}
			if err := a.sockets.Check(splitAddress(strings.TrimPrefix(address, "https://"))); err != nil {
				errs = append(errs, fmt.Errorf("--%s: %w", flag, err))
			}
		}
	}
	for _, p := range a.cfg.parts {
		switch p := p.(type) {
		case *dnsPart:
			if err := a.checkDNS(p.server.Listen); err != nil {
				errs = append(errs, fmt.Errorf("--dns-listen: %w", err))
			}
		case *registrarPart:
			if check("api-http", p.cfg.API.HTTP); p.cfg.API.Unix != "" {
				check("api-unix", "unix://"+p.cfg.API.Unix)
			}
		case *httpPart:
			check("http-listen", p.listen...)
		case *metricsPart:
			check("metrics-listen", p.listen)
		case *gatewayPart:
			check("gateway-listen", p.listen)
		case *consulPart:
			check("consul-listen", p.listen...)
			_, err := p.remote.loadTLS(a.log)
			errs = append(errs, err)
		case *etcdPart:
			check("etcd-listen", p.listen...)
			errs = append(errs, p.loadTLS())
		}
	}
	return errors.Join(errs...)
}

// checkDNS returns an error if DNS cannot be served at the address, unless the address is empty.
func (a *agent) checkDNS(address string) error {
	if address == "" {
		return nil
	}
	if err := a.sockets.Check("tcp", address); err != nil {
		return err
	}
	return a.sockets.Check("udp", address)
}
