package agent

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/internal/registry/checkreason"
)

const controlTimeout = 30 * time.Second

func statusCommand() *cobra.Command {
	var (
		r     controlClient
		out   config.Format
		ready bool
	)
	cmd := &cobra.Command{
		Use:     "status",
		Short:   "Show the running agent's listeners, services, cache and problems",
		Example: "  muster agent status\n  muster agent status --ready -w json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var s agentStatus
			if err := r.call(cmd.Context(), "status", nil, &s); err != nil {
				return err
			}
			err := out.Print(cmd.OutOrStdout(), s, s.table)
			if err == nil && ready && !s.Ready {
				return errors.New("the agent is not ready")
			}
			return err
		},
	}
	r.addFlags(cmd, controlTimeout)
	out.AddFlag(cmd)
	cmd.Flags().BoolVar(&ready, "ready", false, "exit with 1 unless all services are registered and healthy, and lookups can be answered")
	return cmd
}

func (s *agentStatus) table(w io.Writer) {
	termescape.Fprintf(w, "node\t%s\nendpoints\t%s\n", s.Node, strings.Join(s.Endpoints, ","))
	for _, l := range s.Listeners {
		termescape.Fprintf(w, "%s\t%s\n", l.Flag, l.Address)
	}
	for _, p := range s.Parts {
		lines := []string{p.Summary}
		if p.Name == suspectsPart || p.Name == settingsPart {
			lines = strings.Split(p.Summary, "\n")
		}
		for _, line := range lines {
			termescape.Fprintf(w, "%s\t%s\n", p.Name, line)
		}
		for _, problem := range p.Problems {
			termescape.Fprintf(w, "\t! %s\n", problem)
		}
	}
}

// maxOutputLine is how many bytes of a check's output its table row shows. JSON output has them all.
const maxOutputLine = 512

func checksCommand() *cobra.Command {
	var r controlClient
	var out config.Format
	cmd := &cobra.Command{
		Use:     "checks",
		Short:   "List this host's health checks with their last output",
		Example: "  muster agent checks\n  muster agent checks -w json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var checks []checkStatus
			if err := r.call(cmd.Context(), "checks", nil, &checks); err != nil {
				return err
			}
			interactive := !cmd.Flags().Changed("write-out") && terminal.Interactive(cmd.OutOrStdout())
			return out.Print(cmd.OutOrStdout(), checks, func(w io.Writer) {
				for _, c := range checks {
					if interactive {
						c.Output = checkreason.Shorten(c.Output)
					}
					line := probe.Clip(strings.Join(strings.Fields(c.Output), " "), maxOutputLine)
					termescape.Fprintf(w, "%s\t%s\tfor %v\t%s\n", c.Check, c.Status, time.Since(c.Since).Round(time.Second), line)
				}
			})
		},
	}
	r.addFlags(cmd, controlTimeout)
	out.AddFlag(cmd)
	return cmd
}

func drainCommand() *cobra.Command {
	var r controlClient
	var q drainRequest
	cmd := &cobra.Command{
		Use:   "drain",
		Short: "Take this host's services out of traffic before a shutdown",
		Long: `Marks all instances of this node as DRAINING, including those of programs and sidecars.
The agent keeps answering lookups, and deregisters its own services when it stops. After a clean stop, the drain
ends when the agent starts again, or within two minutes.
To keep a host out of traffic across reboots, use 'muster agent maintenance on'.`,
		Example: "  muster agent drain --wait && poweroff\n  muster agent drain --cancel",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return r.print(cmd, "drain", q) },
	}
	r.addFlags(cmd, 15*time.Minute)
	cmd.Flags().BoolVar(&q.Wait, "wait", false,
		"wait until the cluster has marked the services as draining, and then for drain.delay (default 10s), "+
			"or for a longer DNS TTL that one of them has set")
	cmd.Flags().BoolVar(&q.Cancel, "cancel", false, "put the services back into traffic")
	cmd.MarkFlagsMutuallyExclusive("wait", "cancel")
	return cmd
}

func reloadCommand() *cobra.Command {
	var r controlClient
	var verify bool
	cmd := &cobra.Command{
		Use:   "reload",
		Short: "Make the running agent read its configuration again",
		Long: `Reloads the configuration like SIGHUP and reports the result. Nothing changes if the configuration or a
credential file is invalid, or if a changed setting needs a restart.`,
		Example: "  muster agent reload\n  muster agent reload --verify",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !verify {
				return r.print(cmd, "reload", nil)
			}
			// The agent gives up first, so that it can name the checks without a result.
			return r.print(cmd, "reload-verify", verifyRequest{Timeout: r.timeout - r.timeout/10})
		},
	}
	r.addFlags(cmd, controlTimeout)
	cmd.Flags().BoolVar(&verify, "verify", false,
		"exit with 1 if a changed check now fails or the cluster refuses a changed service; the change stays applied")
	return cmd
}

func maintenanceCommand() *cobra.Command {
	var r controlClient
	var q maintenanceRequest
	cmd := &cobra.Command{
		Use:   "maintenance [on|off]",
		Short: "Stop traffic to this host's services, even across restarts and reboots",
		Long: `Stores in the cluster that this node is in maintenance, until --for has passed or 'maintenance off' ends it. Without an
argument it shows the current state. 'muster ctl node drain --maintenance' and 'node resume' do the same from any host.

After 'maintenance on' has stored the maintenance, it fails if a sidecar with its own identity listens at this host's
address and is not drained for about as long. Another agent at that address counts as another host. 'maintenance off'
names the sidecars that stay drained.`,
		Example:   "  muster agent maintenance on --for 2h --reason \"new kernel\"\n  muster agent maintenance off",
		ValidArgs: []string{"on", "off"},
		Args:      cobra.MatchAll(cobra.MaximumNArgs(1), cobra.OnlyValidArgs),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 && (cmd.Flags().Changed("for") || q.Reason != "") {
				return errors.New("nothing was changed: specify 'maintenance on' or 'maintenance off'")
			}
			q.Action, q.By = strings.Join(args, ""), cmp.Or(q.By, terminal.Author())
			if err := r.print(cmd, "maintenance", q); err != nil || q.Action == "" {
				return err
			}
			if q.Action == "off" {
				warnOfDrainedSidecars(cmd, &r, q)
				return nil
			}
			return checkSidecarsDrained(cmd, &r, q)
		},
	}
	r.addFlags(cmd, controlTimeout)
	cmd.Flags().DurationVar(&q.For, "for", 24*time.Hour, "how long the maintenance lasts")
	cmd.Flags().StringVar(&q.Reason, "reason", "", "reason to show to other operators")
	cmd.Flags().StringVar(&q.By, "by", "", "author of the change (default: USER@HOST)")
	return cmd
}

// checkSidecarsDrained returns an error if a sidecar can get traffic during the host's maintenance.
// It only warns if the agent is not allowed to look, or has not been restarted since an upgrade.
func checkSidecarsDrained(cmd *cobra.Command, r *controlClient, q maintenanceRequest) error {
	const unchecked = "Warning: could not check for sidecars at this host's address: %v\n"
	var report sidecarReport
	switch err := r.call(cmd.Context(), "sidecars", q, &report); {
	case errors.Is(err, errOldAgent):
		termescape.Fprintf(cmd.ErrOrStderr(), unchecked, err)
	case err != nil:
		return fmt.Errorf("the host is in maintenance, but the search for its sidecars failed: %w", err)
	case report.Denied:
		termescape.Fprintf(cmd.ErrOrStderr(), unchecked, "the agent may not read the whole registry")
	}
	var exposed []string
	for _, s := range report.Found {
		if s.Exposed {
			exposed = append(exposed, s.Node)
		}
	}
	if len(exposed) == 0 {
		return nil
	}

	flags := "--maintenance --for " + q.For.String()
	if q.Reason != "" {
		flags += " --reason " + termescape.ShellWord(q.Reason)
	}
	termescape.Fprintf(cmd.ErrOrStderr(), "A sidecar with its own identity needs its own drain. As an operator, run\n")
	for _, node := range exposed {
		termescape.Fprintf(cmd.ErrOrStderr(), "  muster ctl node drain %s %s\n", termescape.ShellWord(node), flags)
	}
	return fmt.Errorf("the host is in maintenance, but its address can still get traffic for %s",
		strings.Join(exposed, ", "))
}

// warnOfDrainedSidecars names the sidecars that stay drained, if the agent can find them.
func warnOfDrainedSidecars(cmd *cobra.Command, r *controlClient, q maintenanceRequest) {
	var report sidecarReport
	if r.call(cmd.Context(), "sidecars", q, &report) != nil {
		return
	}
	for _, s := range report.Found {
		if s.Drained {
			termescape.Fprintf(cmd.ErrOrStderr(),
				"Warning: the sidecar %s is still drained by %s. To end that, run as an operator\n"+
					"  muster ctl node resume %s\n", s.Node, s.By, termescape.ShellWord(s.Node))
		}
	}
}
