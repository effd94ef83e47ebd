package ctl

import (
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/settings"
)

const skipHelp = `

Equal values are not written again. With -w json, the field "changed" says whether there is a
difference.`

func addDryRunFlag(cmd *cobra.Command, dryRun *bool) {
	cmd.Flags().BoolVar(dryRun, "dry-run", false, "show the difference, and change nothing")
}

// A setEffect is the part that the results of all "set" commands share.
type setEffect struct {
	subject string // such as "Role shop"
	settings.Difference
	DryRun bool `json:"dry_run"`
}

func (e setEffect) simple(t *text) {
	verb := "unchanged"
	if e.Created {
		verb = "created"
	} else if e.Changed {
		verb = "updated"
	}
	if e.DryRun && e.Changed {
		verb = "would be " + verb
	}
	t.printf("%s %s\n", e.subject, verb)
	printEach(t, "+ %s\n", e.Added)
	printEach(t, "- %s\n", e.Withdrawn)
}

func (e setEffect) fields(t *text) {
	t.printf("\"Changed\" : %t\n\"Created\" : %t\n\"DryRun\" : %t\n", e.Changed, e.Created, e.DryRun)
	printEach(t, "\"Added\" : %q\n", e.Added)
	printEach(t, "\"Withdrawn\" : %q\n", e.Withdrawn)
}

// printSet prints the result of "service set", "dns set" or "quota set". Scripts read their output,
// which is r, so the effect only adds fields. Both must be embedded in combined.
func (v *invocation) printSet(r result, e setEffect, combined any) error {
	switch {
	case v.g.format == "json":
		return v.printText("", combined)
	case v.g.format == "fields":
		r.fields(v.results)
		return v.print(e)
	case e.DryRun:
		return v.results.print("simple", e)
	case !e.Changed:
		v.notef("%s unchanged\n", e.subject)
	}
	return v.print(r)
}

// setResult is the result of "role set" and "host-group set".
type setResult struct {
	Name string `json:"name"`
	setEffect
	Running []string `json:"running_services"`
}

func (r setResult) fields(t *text) {
	t.printf("\"Name\" : %q\n", r.Name)
	r.setEffect.fields(t)
}
