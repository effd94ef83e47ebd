package agent

import (
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/identity/clientenv"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// useEndpointVariables replaces a standalone command's default endpoint with those of the
// environment. A list that has the port of a proxy's listener is taken to be meant for the proxy's
// clients, whatever its host names. It is ignored, unless the proxy occupies the default endpoint.
func (c *settings) useEndpointVariables(flags *pflag.FlagSet, listen ...string) {
	list := clientenv.Endpoints(config.Getenv)
	if flags.Changed("endpoints") || strings.TrimSpace(list) == "" {
		return
	}

	endpoints, _ := sdk.ParseEndpoints(list) // validate reports an error
	var forClients, occupiesDefault bool
	for _, address := range listen {
		samePort := func(endpoint string) bool { return portOrPath(endpoint) == portOrPath(address) }
		forClients = forClients || slices.ContainsFunc(endpoints, samePort)
		occupiesDefault = occupiesDefault || sameSocket(address, registrar.DefaultEndpoint)
	}
	if !forClients || occupiesDefault {
		c.access.Endpoints = []string{list}
	}
}

// portOrPath returns the port of an address or URL, or the path of a Unix socket.
func portOrPath(address string) string {
	return strings.Trim(address[strings.LastIndexByte(address, ':')+1:], "/")
}
