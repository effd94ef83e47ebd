// Package fromconsul implements `muster from-consul`, which copies registrations from Consul and compares
// the answers of both systems. It sends Consul only GET requests and DNS queries.
package fromconsul

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/registry/consuldef"
)

// An Agent is Muster's agent on this host.
type Agent interface {
	// AddFlags adds the flags that locate the agent.
	AddFlags(cmd *cobra.Command)
	Settings(ctx context.Context) (Settings, error)
	Copy(ctx context.Context, q CopyRequest) (consuldef.CopyResult, error)
}

// A CopyRequest holds all that Consul's agent has.
type CopyRequest struct {
	Originals []consuldef.Original
	Following bool // further requests will follow
}

// Settings describes a running Agent.
type Settings struct {
	API, DNS              string // the addresses of Consul's API and of DNS; empty if they are not served
	OnlyPassing, Forwards bool
	// Copying reports whether a copy from Consul is running.
	Copying bool
	// Warnings has a line for each of Consul's settings that has no effect.
	Warnings []string
}

var errNoAPI = errors.New("the agent does not serve Consul's API: restart it with --consul-listen 127.0.0.1:8501")

const variablesHelp = `

It reaches Consul as Consul's own client does, with CONSUL_HTTP_ADDR, CONSUL_HTTP_TOKEN, CONSUL_HTTP_TOKEN_FILE and
the variables for TLS, such as CONSUL_CACERT, but not CONSUL_CAPATH.
The token needs read access to the agent, and to all nodes, services and prepared queries.`

// Command returns the `muster from-consul` command.
func Command(agent Agent) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "from-consul",
		Short: "Copy registrations from Consul, and compare both systems' answers",
		Long: `These commands run on a host that has both Consul's agent and Muster's. They never write to Consul.
docs/operate/from-consul.md describes the whole migration.`,
	}
	for _, sub := range []*cobra.Command{copyCommand(agent), externalCommand(agent), compareCommand(agent)} {
		sub.Long += variablesHelp
		agent.AddFlags(sub)
		cmd.AddCommand(sub)
	}
	return cmd
}

// systems holds the clients of Consul's API at both agents.
type systems struct {
	consul, muster *api
	self           agentSelf // Consul's
	settings       Settings  // Muster's
}

func openSystems(ctx context.Context, agent Agent) (s systems, err error) {
	if s.settings, err = agent.Settings(ctx); err != nil {
		return s, err
	}
	if s.settings.API == "" {
		return s, errNoAPI
	}
	s.muster = musterAPI(s.settings.API)

	if s.consul, err = consulAPI(); err != nil {
		return s, err
	}
	s.self, err = s.consul.identify(ctx)
	return s, err
}
