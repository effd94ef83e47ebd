package ctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

func settingsCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "settings",
		Short: "Print the cluster's permissions, policies, DNS records and quotas",
		Long: `Print the roles, host groups, role assignments, services' policies, DNS records and quotas as a file
for 'apply'. It is YAML, or JSON with -w json, and has no secrets. The command requires the root
role or an auditor's.`,
		Example: `  muster ctl settings > cluster.yaml`,
		Args:    noArgs(g),
		RunE: g.run(func(ctx context.Context, v *invocation, _ []string) error {
			if _, err := v.open(ctx); err != nil {
				return err
			}
			text, invalid, err := v.settings().Print(ctx)
			if err != nil {
				return settingsError(err)
			}
			for _, key := range invalid {
				v.notef("Warning: the key %s is left out, because its value is not what 'set' would write.\n", key)
			}

			var tree any
			if g.format == "json" {
				if strings.Contains(text, "!!binary ") {
					return errors.New("JSON cannot hold a key or name that is not UTF-8: omit -w json")
				}
				if err := yamlfile.Unmarshal([]byte(text), &tree); err != nil {
					return err
				}
			}
			return v.printText(text, tree)
		}),
	}
}

// settings returns the cluster to which the command has connected.
func (v *invocation) settings() settings.Cluster {
	return settings.Cluster{Client: v.client, Login: v.cfg.Username, Timeout: v.g.commandTimeout}
}

func settingsError(err error) error {
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return &failure{
			code: exitError, text: message(err), cause: err,
			hint: "rights and quotas need the root role; services and dns need access to /muster/v1/ and /skydns/; " +
				"a role from 'role add --for auditor' can only preview",
		}
	}
	return enrollmentError(err)
}

type applyFlags struct {
	syncFlags
	settings.Options
}

func applyCommand(g *globals) *cobra.Command {
	var o applyFlags
	cmd := &cobra.Command{
		Use:   "apply FILE",
		Short: "Make the cluster's settings and permissions match a file",
		Long: `Make the roles, host groups, role assignments, services' policies, DNS records and quotas match a
file, such as 'settings' prints. If FILE is -, read standard input.

The command shows what would change; --yes applies it. The whole file is checked first. A missing
section is left alone. What a section does not list, and the fields that a service omits, count as a
difference for --check, but only --prune removes them. A user or identity gets its new permissions
before it loses any, and a run is safe to repeat. With -w json, "changed" says whether it changes,
or would change, anything.

An identity that chose its own name, with a token of several uses, gets no new roles from the file.
--check warns of access outside the file: disabled authentication, tokens that grant more than the
file, and hosts outside all groups. With --strict, these count as differences.`,
		Example: `  muster ctl apply cluster.yaml
  muster ctl apply cluster.yaml --prune --yes
  muster ctl apply cluster.yaml --check --strict`,
	}
	o.registerYes(cmd)
	o.registerCheck(cmd)
	cmd.Flags().BoolVar(&o.Strict, "strict", false, "with --check: count access outside the file as a difference")
	cmd.Flags().BoolVar(&o.Prune, "prune", false, "also remove what the file's sections do not list")
	cmd.Flags().BoolVar(&o.Force, "force", false, "withdraw even a service that has instances")
	cmd.RunE = g.runPrinting(applyResult{}, func(ctx context.Context, v *invocation, args []string) error {
		r := applyResult{Plan: settings.EmptyPlan(), pruned: o.Prune}
		err := o.run(ctx, v, args, &r)
		if err != nil && !errors.Is(err, errDrift) {
			r.Error = message(err)
		}
		if g.format != "simple" || r.Error == "" {
			err = errors.Join(v.print(r), err)
		}
		return err
	})
	return cmd
}

// run plans and applies a file, and records the outcome in r.
func (o *applyFlags) run(ctx context.Context, v *invocation, args []string, r *applyResult) error {
	if len(args) != 1 || args[0] == "" {
		return badArgs("apply needs one argument: the file, or - for standard input")
	}
	if err := o.check(); err != nil {
		return err
	}
	if o.Strict && !o.checkOnly {
		return badArgs("--strict needs --check, because apply cannot remove access outside the file")
	}
	o.Check = o.checkOnly
	plan, err := o.plan(ctx, v, args[0])
	if err != nil {
		return err
	}

	r.Plan, r.Drift = *plan, plan.Differs()
	if v.g.format == "simple" {
		printPlan(v.results, plan)
	}
	if err := plan.Refusal(); err != nil && !o.checkOnly {
		return &failure{code: exitError, text: err.Error(), hint: "nothing was changed"}
	}

	r.Changed = len(plan.Changes) > 0
	switch {
	case o.checkOnly && r.Drift:
		return errDrift
	case !r.Changed:
		return nil
	case !o.yes:
		r.Command = o.commandLine(v, "apply", args[0], o.local, true)
		return nil
	}
	err = v.applyPlan(ctx, plan)
	r.Applied = err == nil
	return err
}

func (o *applyFlags) plan(ctx context.Context, v *invocation, name string) (*settings.Plan, error) {
	file, err := parseInput(v, name, settings.Parse)
	if err != nil {
		return nil, v.fileFailure(name, err)
	}
	if _, err := v.open(ctx); err != nil {
		return nil, err
	}

	o.By = new(overrideFlags).override(registry.Override{}).By
	plan, err := v.settings().Plan(ctx, file, o.Options)
	if errors.As(err, new(settings.Mistakes)) {
		return nil, v.fileFailure(name, err)
	} else if err != nil {
		return nil, settingsError(err)
	}
	v.warnUnlinked(ctx, plan.Failover)
	return plan, nil
}

// parseInput parses the named file, or standard input if the name is "-".
func parseInput[T any](v *invocation, name string, parse func(io.Reader) (*T, error)) (*T, error) {
	if name == "-" {
		return parse(v.in)
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, errors.Unwrap(err) // the caller names the file
	}
	defer f.Close()
	return parse(f)
}

// fileFailure returns the error for an invalid file. It first prints several mistakes, one on each line.
func (v *invocation) fileFailure(name string, err error) error {
	const shown = 20
	if name == "-" {
		name = "standard input"
	}
	text := name + ": " + message(err)
	if mistakes, _ := errors.AsType[settings.Mistakes](err); len(mistakes) > 1 {
		for _, m := range mistakes[:min(len(mistakes), shown)] {
			v.notef("%s: %s\n", name, message(m))
		}
		text = name + " has " + phrase.Count(len(mistakes), "mistake")
	}
	return &failure{code: exitInput, text: text, hint: "nothing was changed", cause: err}
}

func (v *invocation) applyPlan(ctx context.Context, plan *settings.Plan) error {
	ctx, stop := v.interruptible(ctx)
	defer stop()
	report, clearReport := v.keyProgress(fmt.Sprintf("Made %%d of %d writes", plan.Steps()))
	var done int
	err := v.settings().Apply(ctx, plan, func(steps int) {
		done = steps
		report(steps)
	})
	clearReport()

	if err != nil {
		v.notef("Stopped after %d of %d writes. To apply the rest, repeat the command.\n", done, plan.Steps())
		if step, ok := errors.AsType[*settings.StepError](err); ok {
			v.notef("It stopped at %s: %s.\n", step.Section, step.Name)
			err = step.Err
		}
		return interruption(ctx, settingsError(err))
	}
	v.adviseAfterApply(ctx, plan.Changes)
	return nil
}

// adviseAfterApply gives the warnings of the single commands.
func (v *invocation) adviseAfterApply(ctx context.Context, changes []settings.Change) {
	var hasLocalRoles bool
	var remaining string
	for _, c := range changes {
		hasLocalRoles = hasLocalRoles || (c.Section == settings.Groups && slices.ContainsFunc(c.Added, isLocalRole))
		if c.Section == settings.Holders && slices.Contains(c.Withdrawn, rootRole) {
			v.warnOfTokensBy(ctx, c.Name)
			remaining = v.rootAccessAfterAdmin(ctx, c.Name)
		}
	}
	if hasLocalRoles {
		v.notef(warningLocalRoles)
	}
	v.advise(remaining)
}
