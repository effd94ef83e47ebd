package ctl

import (
	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// applyResult is the result of apply. In the simple format, printPlan precedes it.
type applyResult struct {
	// Changed reports whether the command changes something, or would with --yes.
	Changed bool `json:"changed"`
	// Drift reports whether the cluster differed from the file, even only in what stays.
	Drift   bool `json:"drift"`
	Applied bool `json:"applied"`
	settings.Plan
	Command string `json:"apply_command,omitempty"`
	Error   string `json:"error,omitempty"`
	pruned  bool
}

func printPlan(t *text, p *settings.Plan) {
	nouns := map[string]string{
		settings.Roles: "role", settings.Groups: "host group", settings.Holders: "holder",
		settings.Services: "service", settings.DNS: "dns", settings.Quotas: "quota",
	}
	for _, c := range p.Changes {
		t.printf("%s %s %s\n", c.Action, nouns[c.Section], c.Name)
		printEach(t, "    - %s\n", c.Withdrawn)
		printEach(t, "    + %s\n", c.Added)
	}
	for _, c := range p.Unlisted {
		t.printf("not in the file: %s %s\n", nouns[c.Section], c.Name)
		printEach(t, "    %s\n", c.Withdrawn)
	}
	for _, c := range p.Skipped {
		t.printf("skip %s %s\n", nouns[c.Section], c.Name)
		printEach(t, "    %s\n", c.Added)
	}
	printEach(t, "Warning: %s.\n", p.Warnings)
}

func (r applyResult) simple(t *text) {
	printEach(t, "Warning: %s.\n", r.Refusals)
	if len(r.Unlisted) > 0 && !r.pruned {
		t.printf("What is not in the file stays until you add --prune.\n")
	}
	switch changes := phrase.Count(len(r.Changes), "change"); {
	case r.Applied:
		t.printf("Applied %s.\n", changes)
	case r.Command != "":
		t.printf("Nothing was changed. To apply %s, run:\n  %s\n", changes, r.Command)
	case r.Drift:
		t.printf("The cluster differs from the file. Nothing was changed.\n")
	default:
		t.printf("The cluster matches the file. Nothing to do.\n")
	}
}

func (r applyResult) fields(t *text) {
	t.printf("\"Changed\" : %t\n\"Drift\" : %t\n\"Applied\" : %t\n", r.Changed, r.Drift, r.Applied)
	for _, c := range r.Changes {
		t.printf("\"Change\" : %q\n", c.Action+" "+c.Section+" "+c.Name)
	}
	for _, c := range r.Unlisted {
		t.printf("\"Unlisted\" : %q\n", c.Section+" "+c.Name)
	}
	for _, c := range r.Skipped {
		t.printf("\"Skipped\" : %q\n", c.Section+" "+c.Name)
	}
	printEach(t, "\"Outside\" : %q\n", r.Outside)
	printEach(t, "\"Warning\" : %q\n", r.Warnings)
}
