package ctl

import (
	"context"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/registry/consulnode"
)

func explainCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "explain",
		Short: "Explain the state and history of a service, a host, a key or a lock",
		Long: `Explain the state and history of a service, a host, a key or a lock. The output shows the state and
its cause, then a timeline of changes and their authors. It ends with any gaps, which are caused by
compaction, by the limited size of the members' write journals, or by a member that did not respond.`,
		Example: `  muster ctl explain service web
  muster ctl explain key /app/config --at 14:05
  muster ctl explain lock nightly`,
	}
	cmd.AddCommand(
		explainSubject(g, "service", "SERVICE[/INSTANCE]", "web.shop/web-1", "Explain why a service's instances do or do not receive traffic"),
		explainSubject(g, "node", "NODE", "h12", "Show when a host started, changed, was drained, stopped or was lost"),
		explainSubject(g, "key", "KEY", "/app/config", "Show how a key changed, and which clients wrote or deleted it"),
		explainLockCommand(g),
	)
	return cmd
}

// explainLockCommand also lists the locks, because "lock list" acquires the lock of that name.
func explainLockCommand(g *globals) *cobra.Command {
	cmd := explainSubject(g, "lock", "NAME", "nightly",
		"Show which clients have held a lock, election or semaphore, and why each stopped holding it")
	cmd.Use = "lock [NAME]"
	cmd.Long = cmd.Short + `.

Without NAME, list the locks, elections and semaphores that are held and that you may read: name,
kind, number of holders and waiters, and the first holder with its lease.`
	cmd.Example = "  muster ctl explain lock\n" + cmd.Example

	explainOne := cmd.RunE
	list := g.runForResult(locksResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
		for _, flag := range []string{"at", "rev", "limit"} {
			if v.cmd.Flags().Changed(flag) {
				return nil, badArgs("explain lock: --%s needs the name of a lock", flag)
			}
		}
		all, err := v.readList(ctx, "locks", "")
		const ifEmpty = "No locks that you may read are held. Take one with 'muster ctl lock NAME'."
		return v.listed(locksResult{all.Locks}, ifEmpty), err
	})
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return list(cmd, args)
		}
		return explainOne(cmd, args)
	}
	return cmd
}

func explainSubject(g *globals, subject, argument, example, short string) *cobra.Command {
	var at string
	var rev, limit int64
	example = "  muster ctl explain " + subject + " " + example
	cmd := &cobra.Command{
		Use: subject + " " + argument, Short: short, Example: example + "\n" + example + " --at 10m",
		RunE: g.runForResult(explanation{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 || args[0] == "" {
				return nil, badArgs("explain %s needs one argument: %s", subject, argument)
			}
			name := args[0]
			if subject == "node" {
				name = consulnode.StoredName(name)
			}
			query := url.Values{"name": {name}, "rev": {strconv.FormatInt(rev, 10)}, "limit": {strconv.FormatInt(limit, 10)}}
			if v.cmd.Flags().Changed("at") {
				t, err := moment.ParseTime(at, time.Now())
				if err != nil {
					return nil, badArgs("--at: %v", err)
				}
				age, _ := moment.ParseAge(at)
				if _, err := strconv.ParseUint(at, 10, 64); err == nil {
					v.notef("Note: --at %s means %[1]s seconds ago. For a revision, use --rev; for Unix time, --at @%[1]s.\n", at)
				}
				query.Set("at", timeParameter(moment.Moment{Time: t, Age: age}))
			}
			in, err := v.inspector(ctx)
			if err != nil {
				return nil, err
			}
			var e explanation
			err = in.get(ctx, "explain/"+subject, query, &e)
			return e, err
		}),
	}
	cmd.Flags().StringVar(&at, "at", "", "explain the state at this `time`: 14:05, 2026-03-01T14:05:00Z, or 10m for ten minutes ago")
	cmd.Flags().Int64Var(&rev, "rev", 0, "explain the state at this revision")
	cmd.Flags().Int64Var(&limit, "limit", 20, "maximum number of revisions in the timeline, up to 1000")
	return cmd
}

type explanation inspect.Explanation

func (e explanation) simple(t *text) {
	if e.Rev != e.NewestRev {
		t.printf("As of revision %d:\n", e.Rev)
	}
	for _, f := range e.Summary {
		t.printf("%s\n", f.Text)
		if f.Cause != nil {
			printEvent(t, f.Cause)
		}
	}
	if len(e.Events) > 0 {
		t.printf("\nTimeline:\n")
	}
	for _, event := range e.Events {
		// The diff of a one-line value has at most three lines: the position, the old and the new.
		if event.Kind == "key.overwritten" && len(event.Diff) > 3 {
			event.Text = "The key was overwritten."
		}
		printEvent(t, &event)
		printDiff(t, &event)
	}
	if len(e.Bounds) > 0 {
		t.printf("\nLimits of this explanation:\n")
	}
	for _, b := range e.Bounds {
		t.printf("  %s\n", b.Text)
	}
}

func printEvent(t *text, e *explain.Event) {
	when, origin := "(time unknown)", ""
	if !e.Time.IsZero() {
		when = e.Time.Local().Format(time.DateTime)
	}
	if e.Rev != 0 {
		origin = " [rev " + strconv.FormatInt(e.Rev, 10) + strings.TrimSuffix(", by "+e.By.Client(), ", by ") + "]"
	}
	t.printf("  %-19s  %s%s\n", when, t.sentence(e.Phrase), origin)
	for _, n := range e.Notes {
		t.printf("  %-19s  %s\n", "", n.Text)
	}
}

func printDiff(t *text, e *explain.Event) {
	for _, line := range e.Diff {
		t.printf("  %-19s  %s %s\n", "", line.Op, line.Text)
	}
	if e.DiffTruncated {
		t.printf("  %-19s  (the diff is incomplete; 'muster ctl get KEY --rev %d' prints the new value)\n", "", e.Rev)
	}
}

func (e explanation) fields(t *text) {
	for _, f := range e.Summary {
		t.printf("\"Summary\" : %q\n", f.Text)
	}
	for _, b := range e.Bounds {
		t.printf("\"Bound\" : %q\n", b.Text)
	}
	for _, ev := range e.Events {
		t.printf("\n\"Revision\" : %d\n\"Kind\" : %q\n\"Text\" : %q\n\"By\" : %q\n", ev.Rev, ev.Kind, ev.Text, ev.By.Client())
		if !ev.Time.IsZero() {
			t.printf("\"Time\" : %q\n", ev.Time.Format(time.RFC3339Nano))
		}
		for _, n := range ev.Notes {
			t.printf("\"Note\" : %q\n", n.Text)
		}
		for _, line := range ev.Diff {
			t.printf("\"Diff\" : %q\n", line.Op+line.Text)
		}
		if ev.DiffTruncated {
			t.printf("\"DiffTruncated\" : true\n")
		}
	}
}
