package agent

import (
	"context"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// lookupTimeout limits the lookup of an endpoint's host name at a proxy's start.
const lookupTimeout = 2 * time.Second

// useEndpointVariables replaces a standalone command's default endpoint with those of the
// environment. It ignores a list that names a proxy's listener, because that list is meant for the
// proxy's clients.
func (c *settings) useEndpointVariables(ctx context.Context, flags *pflag.FlagSet, listen ...string) {
	list := clientenv.Endpoints(config.Getenv)
	if flags.Changed("endpoints") || strings.TrimSpace(list) == "" {
		return
	}

	endpoints, _ := sdk.ParseEndpoints(list) // validate reports an error
	for _, address := range listen {
		if slices.ContainsFunc(endpoints, func(e string) bool { return namesListener(ctx, e, address) }) {
			return
		}
	}
	c.access.Endpoints = []string{list}
}

// namesListener reports whether an endpoint appears to lead to a listening address. The port decides,
// because the host may be a load balancer's. Only on the members' usual port must the host match too.
func namesListener(ctx context.Context, endpoint, address string) bool {
	port := portOrPath(address)
	if same := portOrPath(endpoint) == port; !same || port != portOrPath(registrar.DefaultEndpoint) {
		return same
	}

	own := lookUpHost(ctx, address)
	isWildcard := len(own) == 0 || own[0].IsUnspecified()
	if isWildcard {
		interfaces, _ := net.InterfaceAddrs() // on error, only loopback counts as this host
		for _, a := range interfaces {
			if network, ok := a.(*net.IPNet); ok {
				own = append(own, network.IP)
			}
		}
	}
	return slices.ContainsFunc(lookUpHost(ctx, endpoint), func(ip net.IP) bool {
		return (isWildcard && ip.IsLoopback()) || slices.ContainsFunc(own, ip.Equal)
	})
}

// lookUpHost returns the IP addresses of the host in an address or URL, or nil.
func lookUpHost(ctx context.Context, address string) []net.IP {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	host, _, _ := net.SplitHostPort(strings.Trim(address[strings.Index(address, "//")+1:], "/"))
	ips, _ := net.DefaultResolver.LookupIP(ctx, "ip", host) // an unknown host matches nothing
	return ips
}

// portOrPath returns the port of an address or URL, or the path of a Unix socket.
func portOrPath(address string) string {
	return strings.Trim(address[strings.LastIndexByte(address, ':')+1:], "/")
}
