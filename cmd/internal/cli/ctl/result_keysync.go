package ctl

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/cmd/internal/keysync"
)

// syncResult is the result of undo and import.
type syncResult struct {
	keysync.Preview
	// Source describes the wanted state, and To is its revision if it has one.
	Source string `json:"source"`
	To     int64  `json:"to_revision,omitempty"`
	Until  int64  `json:"until_revision,omitempty"` // of --until
	// Result is set once the changes have been applied, in whole or in part.
	Result  *keysync.Result `json:"applied,omitempty"`
	Command string          `json:"apply_command,omitempty"` // applies the remaining changes
	Reverse string          `json:"reverse_command,omitempty"`
	// SavedFile holds the keys that a stopped undo has yet to write, and Import previews its import.
	SavedFile string `json:"saved_file,omitempty"`
	Import    string `json:"import_command,omitempty"`
	// Overtaken counts the planned changes that were dropped while the others were applied.
	Overtaken []keysync.Skipped `json:"overtaken,omitempty"`
	// ReverseWarning says why Reverse lacks --yes.
	ReverseWarning string `json:"reverse_warning,omitempty"`
	Conflict       string `json:"conflict,omitempty"` // the key that another client changed
	Error          string `json:"error,omitempty"`
}

// syncFailure is the result of an undo or an import that failed before it had a plan.
type syncFailure struct{ syncResult }

func (r syncFailure) json(bool) any { return map[string]string{"error": r.Error} }

func (r syncResult) simple(t *text) {
	if r.Result != nil {
		r.printOutcome(t)
		return
	}
	what := r.Prefix
	if what == "" {
		what = "all keys"
	}
	t.printf("Comparing %s at revision %d with %s:\n", what, r.Revision, r.Source)
	for _, c := range r.Changes {
		printChange(t, c)
	}
	if r.Omitted > 0 {
		t.printf("... and %d more; --limit 0 lists all\n", r.Omitted)
	}
	t.printf("%d to create, %d to change, %d to delete, %d unchanged.\n", r.Created, r.Changed, r.Deleted, r.Unchanged)
	printSkipped(t, r.Skipped)
	for _, w := range r.Warnings {
		t.printf("Warning: %s.\n", w.String())
	}
	if !r.Atomic && r.Error == "" {
		t.printf("This takes %d transactions, so it is not atomic: clients can see some changes before others.\n", r.Transactions)
	}
	switch {
	case r.Total() == 0:
		t.printf("Nothing to do.\n")
	case r.Command != "":
		t.printf("Nothing was changed. To apply this, run:\n  %s\n", r.Command)
	}
}

func printChange(t *text, c keysync.ChangeEntry) {
	// A value that is created or deleted is shown only in outline.
	lines, more := c.Diff, c.Truncated
	if limit := 5; c.Action != keysync.Update && len(lines) > limit {
		lines, more = lines[:limit], true
	}
	t.printf("%s %s\n", c.Action, c.Key)
	if c.OldFlags != c.NewFlags {
		t.printf("    Consul flags: %s -> %s\n", c.OldFlags, c.NewFlags)
	}
	for _, l := range lines {
		if l.Op != "@" || c.Action == keysync.Update {
			t.printf("    %s\n", strings.TrimSuffix(l.Op+" "+l.Text, " "))
		}
	}
	if more {
		t.printf("    ...\n")
	}
}

func printSkipped(t *text, skipped []keysync.Skipped) {
	for _, s := range skipped {
		examples := strings.Join(s.Examples, ", ")
		if s.Count > len(s.Examples) {
			examples += ", ..."
		}
		why := s.Reason.Explain()
		if s.Reason == keysync.System {
			why += "; to include them, add --" + systemFlag
		}
		t.printf("Skipped %s (%s): %s\n", keysync.Keys(s.Count), why, examples)
	}
}

func (r syncResult) printOutcome(t *text) {
	done := r.Result
	counts := fmt.Sprintf("%d created, %d changed, %d deleted", done.Created, done.Changed, done.Deleted)
	if done.Remaining == 0 {
		t.printf("Applied: %s.\n", counts)
	} else {
		t.printf("Stopped after %d of %d changes: %s.\n", done.Total(), r.Total(), counts)
	}
	printSkipped(t, r.Overtaken)
	if done.Unknown > 0 {
		t.printf("The last transaction (%s) got no response, so it may have been applied too.\n", keysync.Keys(done.Unknown))
	}
	if r.SavedFile != "" {
		t.printf("The remaining keys are saved in a file. If revision %d is compacted, "+
			"preview their import with:\n  %s\n", r.To, r.Import)
	}
	if r.Command != "" {
		t.printf("To apply the rest, run:\n  %s\n", r.Command)
	}
	if r.ReverseWarning != "" {
		t.printf("Warning: %s.\nTo preview the reverse, run:\n  %s\n", r.ReverseWarning, r.Reverse)
	} else if r.Reverse != "" {
		t.printf("To reverse this, run (without --yes for a preview):\n  %s\n", r.Reverse)
	}
}

func (r syncResult) fields(t *text) {
	t.printf("\"Prefix\" : %q\n\"Revision\" : %d\n\"Created\" : %d\n\"Changed\" : %d\n\"Deleted\" : %d\n\"Unchanged\" : %d\n\"Atomic\" : %t\n",
		r.Prefix, r.Revision, r.Created, r.Changed, r.Deleted, r.Unchanged, r.Atomic)
	for _, s := range r.Skipped {
		t.printf("\"Skipped %s\" : %d\n", s.Reason, s.Count)
	}
	for _, w := range r.Warnings {
		t.printf("\"Warning\" : %q\n", w.String())
	}
	if r.Result != nil {
		t.printf("\"Applied\" : %d\n\"Remaining\" : %d\n\"ReverseRevision\" : %d\n\"ReverseUntil\" : %d\n",
			r.Result.Total(), r.Result.Remaining, r.Result.Before, r.Result.Last)
	}
	if r.SavedFile != "" {
		t.printf("\"SavedFile\" : %q\n", r.SavedFile)
	}
}

// exportResult is the result of export.
type exportResult struct {
	keysync.ExportResult
	File string `json:"file"`
}

func (r exportResult) simple(t *text) {
	if r.File != "" {
		t.printf("Exported %s at revision %d to %s.\n", keysync.Keys(r.Keys), r.Revision, r.File)
	} else if r.Keys == 0 {
		t.printf("Exported no keys.\n")
	}
	printSkipped(t, r.Skipped)
	if r.FlagsHidden {
		t.printf("Warning: %s.\n", keysync.Warning{Kind: keysync.FlagsHidden}.String())
	}
}

func (r exportResult) fields(t *text) {
	t.printf("\"File\" : %q\n\"Revision\" : %d\n\"Keys\" : %d\n", r.File, r.Revision, r.Keys)
	for _, s := range r.Skipped {
		t.printf("\"Skipped %s\" : %d\n", s.Reason, s.Count)
	}
}
