package agent

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/agent/fromconsul"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

// FromConsulCommand returns the `muster from-consul` command.
func FromConsulCommand() *cobra.Command { return fromconsul.Command(new(migratingAgent)) }

// migratingAgent implements fromconsul.Agent with the control socket.
type migratingAgent struct{ controlClient }

func (m *migratingAgent) AddFlags(cmd *cobra.Command) { m.addFlags(cmd, controlTimeout) }

func (m *migratingAgent) Copy(ctx context.Context, q fromconsul.CopyRequest) (r consuldef.CopyResult, err error) {
	err = m.call(ctx, "copy-consul", q, &r)
	return r, err
}

func (m *migratingAgent) Settings(ctx context.Context) (s fromconsul.Settings, _ error) {
	var status agentStatus
	if err := m.call(ctx, "status", nil, &status); err != nil {
		return s, err
	}

	for _, l := range status.Listeners {
		switch {
		case l.Flag == "dns-listen":
			s.DNS = l.Address
		case l.Flag != "consul-listen":
		case strings.Contains(l.Address, "/"):
			s.API = "unix://" + l.Address
		case s.API == "" || checkLocal(l.Flag, l.Address) == nil:
			s.API = l.Address
		}
	}
	for _, p := range status.Parts {
		switch p.Name {
		case "dns":
			details, _ := p.Details.(map[string]any)
			s.OnlyPassing, _ = details[onlyPassingDetail].(bool)
			s.Forwards, _ = details[forwardsDetail].(bool)
		case copyPart:
			s.Copying = true
		case settingsPart:
			s.Warnings = strings.Split(p.Summary, "\n")
		}
	}
	return s, nil
}
