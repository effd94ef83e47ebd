package agent

import (
	"net"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/sdk"
)

// useEndpointVariables replaces a standalone command's default endpoint with those of the
// environment. It ignores a list that names one of a proxy's listening addresses, because that list
// is meant for the proxy's clients.
func (c *settings) useEndpointVariables(flags *pflag.FlagSet, listen ...string) {
	list := clientenv.Endpoints(config.Getenv)
	if flags.Changed("endpoints") || strings.TrimSpace(list) == "" {
		return
	}

	endpoints, _ := sdk.ParseEndpoints(list) // validate reports an error
	for _, address := range expandWildcards(listen) {
		if slices.ContainsFunc(endpoints, func(e string) bool { return sameSocket(address, e) }) {
			return
		}
	}
	c.access.Endpoints = []string{list}
}

// expandWildcards returns the listening addresses, and this host's addresses for each wildcard.
func expandWildcards(listen []string) []string {
	all := slices.Clone(listen)
	for _, address := range listen {
		_, address = splitAddress(strings.TrimPrefix(address, "https://"))
		host, port, err := net.SplitHostPort(address)
		if err != nil || (host != "" && !net.ParseIP(host).IsUnspecified()) {
			continue
		}

		interfaces, _ := net.InterfaceAddrs() // on error, only loopback counts as this host
		for _, a := range interfaces {
			ip, _, _ := strings.Cut(a.String(), "/")
			all = append(all, net.JoinHostPort(ip, port))
		}
	}
	return all
}
