package fromconsul

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
)

// settleTime is how long a change may take to be copied and to reach both systems' lookups.
const settleTime = 3 * time.Second

func compareCommand(agent Agent) *cobra.Command {
	return &cobra.Command{
		Use:   "compare [SERVICE...]",
		Short: "Compare the health and DNS answers of Consul and Muster",
		Long: `Asks both of this host's agents about all services, or the named ones. It prints each difference in their
instances, health and DNS answers, and exits with 0 only if there is none. If Muster has authentication and the host
has no local role that may look up all services, set MUSTER_HTTP_TOKEN to NAME:PASSWORD.`,
		Example: "  sudo -E muster from-consul compare\n  sudo -E muster from-consul compare web db",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, services []string) error {
			s, err := openSystems(cmd.Context(), agent)
			if err != nil {
				return err
			}
			for _, warning := range s.settings.Warnings {
				termescape.Fprintf(cmd.ErrOrStderr(), "Warning: Consul's setting %s\n", warning)
			}
			if !s.settings.Copying {
				cmd.PrintErrln("Warning: 'muster from-consul copy' is not running on this host, so Muster will miss " +
					"its changes, and its TTL checks will expire.")
			}
			return s.compare(cmd.Context(), services, cmd.OutOrStdout())
		},
	}
}

func (s systems) compare(ctx context.Context, named []string, out io.Writer) error {
	services, err := s.listServices(ctx, named)
	if err != nil {
		return err
	}
	resolvers, err := s.newResolvers()
	if err != nil {
		return err
	}
	defer resolvers.close()
	differences, err := s.compareAgents(ctx, resolvers)
	if err != nil {
		return err
	}
	if len(named) == 0 {
		missing, err := s.missingNames(ctx)
		if err != nil {
			return err
		}
		differences = append(differences, missing...)
	}

	termescape.Fprintf(out, "Services to compare: %d\n", len(services))
	differing, lines, err := s.compareServices(ctx, resolvers, services)
	if len(differing) > 0 && retry.Sleep(ctx, settleTime) {
		_, lines, err = s.compareServices(ctx, resolvers, differing)
	}
	if err != nil {
		return err
	}

	differences = append(differences, lines...)
	for _, line := range differences {
		termescape.Fprintf(out, "%s\n", line)
	}
	if len(differences) > 0 {
		return errors.New("the answers differ: check 'muster agent status' and 'muster from-consul copy' " +
			"on the hosts of those instances")
	}
	termescape.Fprintf(out, "Consul and Muster agree.\n")
	return nil
}

// listServices returns the named services, or else those of both systems.
func (s systems) listServices(ctx context.Context, named []string) ([]string, error) {
	var theirs, ours map[string][]string
	if err := s.consul.get(ctx, "catalog/services", &theirs); err != nil {
		return nil, err
	}
	// Earlier versions of Consul do not say when they leave services out. Its own is always there.
	if _, listed := theirs["consul"]; !listed && len(named) == 0 {
		return nil, fmt.Errorf("%w to some of Consul's services: %s", errDenied, s.consul.remedy)
	}
	for _, name := range named {
		if _, listed := theirs[name]; !listed {
			return nil, fmt.Errorf("there is no service %q in Consul: check the name and the token", name)
		}
	}
	if len(named) > 0 {
		return named, nil
	}

	delete(theirs, "consul")
	err := s.muster.get(ctx, "catalog/services", &ours)
	return keysOf(theirs, ours), err
}

// compareAgents returns the differences that belong to no service, or may not show in one yet.
func (s systems) compareAgents(ctx context.Context, r *resolvers) (differences []string, _ error) {
	var self agentSelf
	if err := s.muster.get(ctx, "agent/self", &self); err != nil {
		return nil, err
	}
	note := func(subject string, theirs, ours any, remedy string) {
		if !strings.EqualFold(fmt.Sprint(theirs), fmt.Sprint(ours)) {
			differences = append(differences, describe(subject, theirs, ours)+": "+remedy)
		}
	}
	note("data centre", s.self.Config.Datacenter, self.Config.Datacenter, "run 'muster ctl dc name NAME'")
	note("this node's name", s.self.Config.NodeName, self.Config.NodeName, "set --node-name")
	if len(r.zones) > 0 {
		note("only_passing", s.self.DebugConfig.DNSOnlyPassing, s.settings.OnlyPassing, "see --dns-only-passing")
		if recursors := s.self.DebugConfig.DNSRecursors; len(recursors) > 0 && !s.settings.Forwards {
			note("recursors", recursors, "none", "set --dns-forward")
		}
	}
	unserved, err := r.dropUnservedZones(ctx)
	return append(differences, unserved...), err
}

func describe(subject string, theirs, ours any) string {
	return fmt.Sprintf("%s: Consul has %v, Muster has %v", subject, theirs, ours)
}

// compareServices returns the services that differ, and a line for each difference.
func (s systems) compareServices(ctx context.Context, r *resolvers, all []string) (differing, lines []string, _ error) {
	clear(r.compared)
	for _, service := range all {
		theirs, err := s.consul.instances(ctx, service)
		if err != nil {
			return nil, nil, err
		}
		ours, err := s.muster.instances(ctx, service)
		if err != nil {
			return nil, nil, err
		}

		differences := compareInstances(service, theirs, ours)
		if len(differences) == 0 { // otherwise DNS would only repeat them
			if differences, err = r.compareService(ctx, service, theirs); err != nil {
				return nil, nil, err
			}
		}
		if len(differences) > 0 {
			differing, lines = append(differing, service), append(lines, differences...)
		}
	}
	return differing, lines, nil
}
