package agent

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/process/config"
)

// This file applies the rule of core/access for network listeners to the agent's ports.

const allowInsecureFlag = "allow-insecure"

// isExposed reports whether remote callers can reach a listening address.
func isExposed(address string) bool {
	network, rest := splitAddress(strings.TrimPrefix(address, "https://"))
	host, _, _ := net.SplitHostPort(rest) // a malformed address counts as exposed
	return network != "unix" && !access.IsLocalHost(host)
}

// checkPlain returns an error if any of a flag's addresses without TLS would serve the network.
func (c *settings) checkPlain(flag string, plain []string, useTLS string) error {
	var exposed []string
	for _, address := range plain {
		if isExposed(address) && !c.allowInsecure {
			exposed = append(exposed, fmt.Sprintf("--%s %q", flag, address))
		}
	}
	return access.RefusePlain(exposed, useTLS+access.OrInsecure)
}

// needsLogins reports whether a port can serve its remote callers only if authentication is enabled.
func (a *agent) needsLogins(tls pki.Config, listen []string) bool {
	return !a.cfg.allowInsecure && tls.CA == "" && slices.ContainsFunc(listen, isExposed)
}

// isAuthDisabled reports whether the cluster is known to have authentication disabled.
func (a *agent) isAuthDisabled() bool {
	state := a.callers.AuthState()
	return state.Known && !state.Enabled
}

// addAllowInsecure defines --allow-insecure for a standalone command.
func (c *settings) addAllowInsecure(f *pflag.FlagSet) {
	f.BoolVar(&c.allowInsecure, allowInsecureFlag, false, "serve other hosts without TLS, and also while "+
		"the cluster has authentication disabled (default: $"+variableOf(allowInsecureFlag)+")")
}

// bindAllowInsecure sets a standalone command's --allow-insecure from its environment variable.
func bindAllowInsecure(f *pflag.FlagSet) error {
	lookup := config.Prefixed(config.Getenv, config.Prefix)
	return config.Invalid(config.BindFlag(f, f.Lookup(allowInsecureFlag), lookup))
}

// UseEtcdDefaults makes the commands from [GatewayCommand] and [GRPCProxyCommand] serve any client
// by default, as etcd's do.
func UseEtcdDefaults(commands ...*cobra.Command) {
	for _, cmd := range commands {
		for _, start := range cmd.Commands() {
			f := start.Flags().Lookup(allowInsecureFlag)
			f.DefValue = "true"
			_ = f.Value.Set(f.DefValue) // a boolean accepts it
		}
	}
}
