package ctl

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/base/termescape"
)

func historyCommand(g *globals) *cobra.Command {
	var since, until, service, host, author string
	var kinds []string
	var limit int
	cmd := &cobra.Command{
		Use:   "history",
		Short: "List incidents and changes: what happened, when, and who did it",
		Long: `List incidents, elections, drains, policies, changes of access and members, logins, refusals,
snapshots and exports of the CA keys, oldest first. With -w json, each event is one line.

The history survives compaction, restarts and the loss of a member, and needs no quorum. Members that
do not answer, and gaps in their records, are reported on stderr.

Only root sees everything. Others see the changes of keys that they may read, and the incidents
of services that they may read.

--user logs in, as always. If it names an identity, such as client:bob, it stands for --by.`,
		Example: `  muster ctl history --since 12h
  muster ctl history --service pay --since 7d
  muster ctl history --by client:bob --kind access -w json`,
		Args: noArgs(g),
		RunE: g.runPrinting(eventLine{}, func(ctx context.Context, v *invocation, _ []string) error {
			if limit < 0 {
				return badArgs("--limit must not be negative")
			}
			kind, _, qualified := strings.Cut(g.user, ":")
			if qualified && author == "" && slices.Contains([]string{"client", "agent", "local", "link"}, kind) {
				author, g.user = g.user, "" // as in 'muster backup log'
			}
			query := url.Values{
				"service": {service}, "host": {host}, "user": {author},
				"kind": {strings.Join(kinds, ",")},
			}
			for name, text := range map[string]string{"since": since, "until": until} {
				if text == "" {
					continue
				}
				t, err := moment.ParseTime(text, time.Now())
				if err != nil {
					return badArgs("--%s: %v", name, err)
				}
				query.Set(name, t.UTC().Format(time.RFC3339Nano))
			}

			all, err := v.fetchEvents(ctx, query, limit)
			if err != nil {
				return err
			}
			return v.printEvents(all)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&since, "since", "",
		"start of the period: an age such as 12h or 7d, or a time (default: a day before its end)")
	f.StringVar(&until, "until", "", "end of the period (default: now)")
	f.StringVar(&service, "service", "", "list only the events of this service")
	f.StringVar(&host, "host", "", "list only the events of this host or member")
	f.StringVar(&author, "by", "", "list only the events of this user, such as client:bob")
	f.StringSliceVar(&kinds, "kind", nil, "list only these kinds: "+strings.Trim(fmt.Sprint(history.Kinds), "[]"))
	f.IntVar(&limit, "limit", inspect.MaxLimit, "list only the newest events, up to this number (0: all)")
	return cmd
}

func (v *invocation) fetchEvents(ctx context.Context, query url.Values, limit int) (all inspect.Events, _ error) {
	in, err := v.inspector(ctx)
	if err != nil {
		return all, err
	}
	for left := cmp.Or(limit, math.MaxInt); left > 0; {
		var page inspect.Events
		query.Set("limit", strconv.Itoa(min(left, inspect.MaxLimit)))
		if err := in.get(ctx, "events", query, &page); err != nil {
			return all, err
		}
		left -= len(page.Events)
		page.Events, page.Missing = append(all.Events, page.Events...), append(all.Missing, page.Missing...)
		all = page
		if page.Next == "" {
			break
		}
		query.Set("from", page.Next)
	}
	return all, nil
}

func (v *invocation) printEvents(all inspect.Events) error {
	if v.results.interactive {
		v.results.columns(eventColumns(all.Events))
	} else {
		for _, e := range slices.Backward(all.Events) {
			if err := v.print(eventLine(e)); err != nil {
				return err
			}
		}
	}

	var notes []string
	for _, gap := range all.Missing {
		notes = append(notes, gap.Text)
	}
	notes = slices.Compact(slices.Sorted(slices.Values(notes)))
	if len(all.Events) == 0 {
		notes = append(notes, "No event matches in this period.")
	}
	if all.Next != "" {
		notes = append(notes, "Older events are not shown; use a filter, or --limit 0.")
	}
	if all.Restricted {
		notes = append(notes, "Only the events that your roles may read are shown.")
	}
	for _, note := range notes {
		termescape.Fprintf(v.err, "%s\n", note)
	}
	return v.results.err
}

type eventLine history.Event

func (e eventLine) simple(t *text) {
	t.heading(1, "time", "kind", "author or severity", "event")
	t.printf("%s  %-8s  %-14s  %s\n", e.Time.Format(time.RFC3339), e.Kind, oneLine(cmp.Or(e.author(), e.Severity, "-")),
		oneLine(e.description()))
}

// description says what happened.
func (e eventLine) description() string {
	what := strings.TrimSpace(e.Action + " " + e.Detail)
	var notes []string
	if e.Count > 1 {
		notes = append(notes, fmt.Sprint(e.Count, " times"))
	}
	if e.Kind == history.Incident {
		length := (time.Duration(e.Seconds) * time.Second).String()
		if e.State == history.Interrupted {
			length = "at least " + length
		}
		what, notes = e.Detail, append(notes, "for "+length, string(e.State))
	}
	if e.From != "" {
		notes = append(notes, "from "+e.From)
	}
	if len(notes) > 0 {
		what += " (" + strings.Join(notes, ", ") + ")"
	}
	return what
}

func (e eventLine) author() string {
	if e.Automatic {
		return "Muster"
	}
	return e.User
}

// oneLine keeps a user's text from passing for another event.
func oneLine(text string) string { return termescape.Text(strings.ReplaceAll(text, "\n", `\n`)) }

func (e eventLine) fields(t *text) {
	t.printf("\"Time\" : %q\n\"Kind\" : %q\n\"User\" : %q\n", e.Time.Format(time.RFC3339), e.Kind, e.author())
	t.printf("\"Action\" : %q\n\"Detail\" : %q\n\n", e.Action, e.Detail)
}
