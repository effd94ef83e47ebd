package ctl

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/sdk"
)

// decision is what the flags of a command say about an override.
type decision struct {
	reason, by string
	lasts      time.Duration
}

func (d *decision) addFlags(fs *pflag.FlagSet) {
	fs.DurationVar(&d.lasts, "for", discovery.DefaultOverride, "how long it lasts")
	d.addWho(fs)
}

func (d *decision) addWho(fs *pflag.FlagSet) {
	fs.StringVar(&d.reason, "reason", "", "why, for everybody who looks")
	fs.StringVar(&d.by, "by", "", "who decides; you at this host if empty")
}

// override fills in who and why.
func (d *decision) override(o discovery.Override) discovery.Override {
	o.Reason, o.By = d.reason, d.by
	if o.By == "" {
		if u, err := user.Current(); err == nil {
			o.By = u.Username
		}
		if host, err := os.Hostname(); err == nil {
			o.By += "@" + host
		}
	}
	return o
}

// change is what a command did to an instance: in words, and the revision from which it counts, 0 for none.
type change struct {
	what string
	rev  int64
}

// changeCommand makes a command that does the same to each instance it is given, and tells what became of it.
func changeCommand(g *globals, cmd *cobra.Command, do func(context.Context, *sdk.Client, discovery.Ref) (change, error)) *cobra.Command {
	var namespace string
	var wait waiting
	name := cmd.Name()
	cmd.Use += " SERVICE/ID [SERVICE/ID ...]"
	cmd.RunE = g.printing(changesResult{}, func(ctx context.Context, v *invocation, p Printer, args []string) error {
		if len(args) == 0 {
			return badArgs("service %s needs instances, each as SERVICE/ID, such as web/web-1", name)
		}
		refs := make([]discovery.Ref, 0, len(args))
		for _, arg := range args {
			service, id, _ := strings.Cut(arg, "/")
			ref, err := discovery.ParseRef(within(service, namespace) + "/" + id)
			if err != nil {
				return badArgs("%s: %v", arg, err)
			}
			refs = append(refs, ref)
		}
		client, err := v.open(ctx)
		if err != nil {
			return err
		}
		doing, cancel := context.WithTimeout(ctx, g.commandTimeout)
		defer cancel()
		var r changesResult
		var services []string
		var rev int64
		var failures []error
		for i, ref := range refs {
			c, err := do(doing, client, ref)
			if errors.Is(err, discovery.ErrNotRegistered) {
				err = &failure{code: exitError, text: args[i] + " isn't registered", hint: "'service show' lists a service's instances", cause: err}
			}
			if err != nil {
				failures = append(failures, err)
				continue
			}
			r.Changes = append(r.Changes, changeLine{args[i], c.what})
			services, rev = append(services, ref.Svc+"."+ref.NS), max(rev, c.rev)
		}
		failures = append(failures, wait.await(ctx, v, client, services, rev))
		return errors.Join(append(failures, p.Print(r))...)
	})
	cmd.Flags().StringVar(&namespace, "namespace", "", "the services' namespace, for those that are named without")
	wait.addFlag(cmd.Flags())
	return cmd
}

// within names the namespace with a service that is named without one.
func within(service, namespace string) string {
	if namespace == "" || strings.Contains(service, ".") {
		return service
	}
	return service + "." + namespace
}

func serviceDrainCommand(g *globals) *cobra.Command {
	var d decision
	var maintenance bool
	cmd := changeCommand(g, &cobra.Command{
		Use:   "drain",
		Short: "Take instances out of traffic by hand",
		Long: `Take instances out of traffic: DNS, HTTP and every watcher stop naming them, the instances run on. No restart of the
instance or its registrar undoes that; 'service resume' does, or the end of --for. It replaces what was decided earlier.`,
		Example: `  muster ctl service drain web/web-1 --for 30m --reason "new disk"
  muster ctl service drain web.shop/web-1 web.shop/web-2
  muster ctl service drain web/web-1 --wait && systemctl stop web`,
	}, func(ctx context.Context, c *sdk.Client, ref discovery.Ref) (change, error) {
		o := discovery.Override{Admin: discovery.AdminDrain}
		if maintenance {
			o.Admin = discovery.AdminMaintenance
		}
		return decide(ctx, c, ref, d.override(o), d.lasts)
	})
	d.addFlags(cmd.Flags())
	cmd.Flags().BoolVar(&maintenance, "maintenance", false, "call it maintenance, so that nobody waits for the instance")
	return cmd
}

func serviceWeightCommand(g *globals) *cobra.Command {
	var d decision
	var weight uint32
	cmd := changeCommand(g, &cobra.Command{
		Use:   "weight",
		Short: "Give instances another share of the traffic by hand",
		Long: `Give instances another share of the traffic, whatever they say themselves; 100 is what most have. It replaces what was
decided earlier, a drain as well, and ends as a drain does.`,
		Example: `  muster ctl service weight web/web-1 --to 10 --for 2h --reason "canary"`,
	}, func(ctx context.Context, c *sdk.Client, ref discovery.Ref) (change, error) {
		if weight == 0 {
			return change{}, badArgs("service weight needs --to, above 0; 'service drain' takes an instance out of traffic")
		}
		return decide(ctx, c, ref, d.override(discovery.Override{Weight: weight}), d.lasts)
	})
	d.addFlags(cmd.Flags())
	cmd.Flags().Uint32Var(&weight, "to", 0, "the share of the traffic, 1 to 65535")
	return cmd
}

func serviceResumeCommand(g *globals) *cobra.Command {
	var d decision
	cmd := changeCommand(g, &cobra.Command{
		Use:     "resume",
		Short:   "End what 'drain' and 'weight' have decided",
		Long:    `End what an operator has decided about instances: their traffic is again what they and their checks say.`,
		Example: `  muster ctl service resume web/web-1`,
	}, func(ctx context.Context, c *sdk.Client, ref discovery.Ref) (change, error) {
		who := d.override(discovery.Override{})
		rev, err := discovery.EndOverride(ctx, c, ref, who.By, who.Reason)
		return ended(rev), unstored(err)
	})
	d.addWho(cmd.Flags())
	return cmd
}

func serviceDeregisterCommand(g *globals) *cobra.Command {
	var d decision
	cmd := changeCommand(g, &cobra.Command{
		Use:   "deregister",
		Short: "Remove instances that nobody keeps any more",
		Long: `Remove instances from the registry, whoever has registered them. It is for what was left behind: a registrar that lives
registers its instance again; use 'service drain' to take that out of traffic. 'service show -w json' tells for a month who did it, and why.`,
		Example: `  muster ctl service deregister web/web-1 --reason "its host is gone"`,
	}, func(ctx context.Context, c *sdk.Client, ref discovery.Ref) (change, error) {
		who := d.override(discovery.Override{})
		rev, err := discovery.Remove(ctx, c, ref, who.By, who.Reason)
		return change{"deregistered", rev}, unstored(err)
	})
	d.addWho(cmd.Flags())
	return cmd
}

func decide(ctx context.Context, c *sdk.Client, ref discovery.Ref, o discovery.Override, lasts time.Duration) (change, error) {
	return stored(discovery.SetOverride(ctx, c, ref, o, lasts))
}

func stored(d discovery.Decision, err error) (change, error) {
	if errors.Is(err, discovery.ErrRemoved) {
		return change{"deregistered, because the store is too full to record this: it gets traffic again once there is room, so repeat the command then", d.Rev}, nil
	}
	return change{decided(d.Override), d.Rev}, unstored(err)
}

// unstored blames the flags where they are to blame.
func unstored(err error) error {
	if errors.Is(err, discovery.ErrInvalid) {
		return badArgs("%v", err)
	}
	return err
}

func ended(rev int64) change {
	if rev == 0 {
		return change{what: "nothing was decided"}
	}
	return change{"resumed", rev}
}

// decided is an override as people read it.
func decided(o discovery.Override) string {
	what := o.Admin
	if o.Weight != 0 {
		what = strings.TrimSpace(fmt.Sprintf("%s weight %d", what, o.Weight))
	}
	if o.UntilUnix != 0 {
		what += " until " + time.Unix(o.UntilUnix, 0).Format(time.RFC3339)
	}
	if o.By != "" {
		what += " by " + o.By
	}
	if o.Reason != "" {
		what += ": " + o.Reason
	}
	return what
}
