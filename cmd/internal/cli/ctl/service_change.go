package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// parallelChanges is how many instances a command changes at once. Each takes several round trips.
const parallelChanges = 16

// overrideFlags holds the flags that describe an operator's override.
type overrideFlags struct {
	reason, by string
	duration   time.Duration
}

func (d *overrideFlags) addFlags(fs *pflag.FlagSet) {
	fs.DurationVar(&d.duration, "for", registry.DefaultOverride, "how long the override lasts")
	d.addAuthorFlags(fs)
}

func (d *overrideFlags) addAuthorFlags(fs *pflag.FlagSet) {
	fs.StringVar(&d.reason, "reason", "", "reason for the change, shown to other operators")
	fs.StringVar(&d.by, "by", "", "author of the change (default: USER@HOST)")
}

// override returns o with its author and reason filled in.
func (d *overrideFlags) override(o registry.Override) registry.Override {
	o.Reason, o.By = d.reason, d.author()
	return o
}

func (d *overrideFlags) author() string { return cmp.Or(d.by, terminal.Author()) }

// A change describes the effect of a command. Its rev field is the revision at which the command
// took effect, or 0 if nothing changed.
type change struct {
	summary string
	rev     int64
}

// adviseInstance returns the advice for arguments that name a service without an instance, or "".
func adviseInstance(v *invocation, args []string) string {
	switch all := strings.Join(args, "/"); {
	case strings.Contains(args[0], "/"):
		return ""
	case len(args) == 2 && !strings.Contains(args[1], "/"):
		return "try " + termescape.Command("%s %s", v.cmd.CommandPath(), termescape.ShellArgs(all))
	}
	return fmt.Sprintf("name an instance as %s/ID; %s lists the IDs", termescape.ShellWord(args[0]),
		termescape.Command("%s show %s", v.cmd.Parent().CommandPath(), termescape.ShellArgs(args[0])))
}

// changeCommand completes cmd as a command that changes instances. The command calls the given
// callback for each instance in its arguments, and prints the changes.
func changeCommand(
	g *globals, cmd *cobra.Command, do func(context.Context, *sdk.Client, registry.Ref) (change, error),
) *cobra.Command {
	var namespace string
	var wait waitFlag
	name := cmd.Name()
	cmd.Use += " SERVICE/ID [SERVICE/ID ...]"
	cmd.RunE = g.runPrinting(changesResult{}, func(ctx context.Context, v *invocation, args []string) error {
		if len(args) == 0 {
			return badArgs("service %s needs one or more instances in the form SERVICE/ID, such as web/web-1", name)
		}
		refs := make([]registry.Ref, 0, len(args))
		for _, arg := range args {
			service, id, _ := strings.Cut(arg, "/")
			ref, err := registry.ParseRef(qualifyService(service, namespace) + "/" + id)
			if err != nil {
				return &failure{code: exitArgs, text: fmt.Sprintf("%s: %v", arg, err), hint: adviseInstance(v, args)}
			}
			refs = append(refs, ref)
		}
		changeCtx, client, err := v.openLimited(ctx)
		if err != nil {
			return err
		}
		changes, errs := make([]change, len(refs)), make([]error, len(refs))
		inParallelUpTo(parallelChanges, refs, func(i int, ref registry.Ref) {
			changes[i], errs[i] = do(changeCtx, client, ref)
		})

		var r changesResult
		var changed []registry.Ref
		var services []string
		var rev int64
		var failures []error
		for i, ref := range refs {
			c, err := changes[i], errs[i]
			if errors.Is(err, registry.ErrNotRegistered) {
				err = &failure{code: exitError, text: args[i] + " isn't registered", hint: "'service show' lists a service's instances", cause: err}
			}
			if name == "deregister" {
				err = withAdminHint(err, "deregistering others' instances",
					ref.InstanceKey(), ref.HealthKey(), ref.NoteKey())
			} else {
				err = withOperatorHint(err, ref.OverrideKey(), ref.NoteKey())
			}
			if err != nil {
				failures = append(failures, err)
				continue
			}
			r.Changes = append(r.Changes, changeLine{args[i], c.summary})
			services, rev = append(services, ref.Svc+"."+ref.NS), max(rev, c.rev)
			changed = append(changed, ref)
		}
		if name == "drain" {
			v.warnOfDrainedInstances(changeCtx, client, changed)
		}
		failures = append(failures, wait.await(ctx, v, client, services, rev))
		return errors.Join(append(failures, v.print(r))...)
	})
	cmd.Flags().StringVar(&namespace, "namespace", "", "namespace to use if a service name does not include one")
	wait.addFlag(cmd.Flags())
	return cmd
}

// qualifyService appends namespace to a service name that has none.
func qualifyService(service, namespace string) string {
	if namespace == "" || strings.Contains(service, ".") {
		return service
	}
	return service + "." + namespace
}

func serviceDrainCommand(g *globals) *cobra.Command {
	var d overrideFlags
	var maintenance bool
	cmd := changeCommand(g, &cobra.Command{
		Use:   "drain",
		Short: "Stop sending traffic to service instances",
		Long: `Stop sending traffic to instances. They keep running, but DNS, HTTP lookups and watchers no longer
return them. The drain survives restarts of the instance and its registrar, and lasts until --for
elapses or 'service resume' is run. It replaces a weight and your own earlier drain, so repeating
the command extends a drain, even after the instance has stopped. The drains of other authors hold,
and the command prints the one that ends last.

The command warns on standard error of each service that it leaves without a healthy instance, if
you may read that service.`,
		Example: `  muster ctl service drain web/web-1 --for 30m --reason "new disk"
  muster ctl service drain web.shop/web-1 web.shop/web-2
  muster ctl service drain web/web-1 --wait && systemctl stop web`,
	}, func(ctx context.Context, c *sdk.Client, ref registry.Ref) (change, error) {
		o := registry.Override{Admin: registry.AdminDrain}
		if maintenance {
			o.Admin = registry.AdminMaintenance
		}
		return overrideChange(registry.SetOverride(ctx, c, ref, d.override(o), d.duration))
	})
	d.addFlags(cmd.Flags())
	cmd.Flags().BoolVar(&maintenance, "maintenance", false, "set the status of the instances to MAINTENANCE instead of DRAINING")
	return cmd
}

func serviceWeightCommand(g *globals) *cobra.Command {
	var d overrideFlags
	var weight uint32
	cmd := changeCommand(g, &cobra.Command{
		Use:   "weight",
		Short: "Override the traffic weight of instances",
		Long: `Override the traffic weight that instances registered with; the usual weight is 100. This replaces
an earlier weight and your own drain, and lasts until --for elapses or 'service resume' is run.
Another author's drain holds, and the command fails if the weight would outlast it.`,
		Example: `  muster ctl service weight web/web-1 --to 10 --for 2h --reason "canary"`,
	}, func(ctx context.Context, c *sdk.Client, ref registry.Ref) (change, error) {
		if weight == 0 {
			return change{}, badArgs("service weight needs --to with a weight greater than 0; to stop all traffic to an instance, use 'service drain'")
		}
		return overrideChange(registry.SetOverride(ctx, c, ref,
			d.override(registry.Override{Weight: weight}), d.duration))
	})
	d.addFlags(cmd.Flags())
	cmd.Flags().Uint32Var(&weight, "to", 0, "traffic weight, from 1 to 65535")
	return cmd
}

func serviceResumeCommand(g *globals) *cobra.Command {
	var d overrideFlags
	cmd := changeCommand(g, &cobra.Command{
		Use:   "resume",
		Short: "Remove the overrides set by 'drain' and 'weight'",
		Long: `Remove the overrides on instances, so that their registrations and health checks determine their
traffic again. If you have set an override, only yours ends. Otherwise all do. The command names the
author of each override that it ends or keeps.`,
		Example: `  muster ctl service resume web/web-1`,
	}, func(ctx context.Context, c *sdk.Client, ref registry.Ref) (change, error) {
		author := d.override(registry.Override{})
		ended, err := registry.EndOverride(ctx, c, ref, author.By, author.Reason)
		return resumeChange(ended), invalidAsUsage(err)
	})
	d.addAuthorFlags(cmd.Flags())
	return cmd
}

func serviceDeregisterCommand(g *globals) *cobra.Command {
	var d overrideFlags
	cmd := changeCommand(g, &cobra.Command{
		Use:   "deregister",
		Short: "Remove abandoned instances from the registry",
		Long: `Remove instances from the registry, regardless of which client registered them. Use this for
abandoned instances. A running registrar registers its instance again, so use 'service drain' for
such an instance. For a month afterwards, 'service show -w json' shows who removed it and why.`,
		Example: `  muster ctl service deregister web/web-1 --reason "its host is gone"`,
	}, func(ctx context.Context, c *sdk.Client, ref registry.Ref) (change, error) {
		author := d.override(registry.Override{})
		rev, err := registry.Remove(ctx, c, ref, author.By, author.Reason)
		return change{"deregistered", rev}, invalidAsUsage(err)
	})
	d.addAuthorFlags(cmd.Flags())
	return cmd
}

func overrideChange(d registry.Decision, err error) (change, error) {
	if errors.Is(err, registry.ErrRemoved) {
		return change{"deregistered, because the store is too full to save the override; once space is freed, the instance registers again and receives traffic, so repeat the command then", d.Rev}, nil
	}
	return change{d.Describe(), d.Rev}, invalidAsUsage(err)
}

// invalidAsUsage converts registry.ErrInvalid into a usage error.
func invalidAsUsage(err error) error {
	if errors.Is(err, registry.ErrInvalid) {
		return badArgs("%v", err)
	}
	return err
}

func resumeChange(r registry.Resumption) change {
	switch {
	case len(r.Remaining) > 0 && r.Remaining[0].IsAgentDrain():
		return change{summary: "still drained by its agent; on the host, run 'muster agent drain --cancel', " +
			"or wait two minutes if the agent has stopped"}
	case r.Rev == 0:
		return change{summary: "nothing was decided"}
	case len(r.Remaining) > 0:
		return change{r.String() + " (repeat the command to end that too)", r.Rev}
	}
	return change{strings.TrimSuffix("resumed; "+r.String(), "; "), r.Rev}
}
