package ctl

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/core/reqstats"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

type topOptions struct {
	interval            time.Duration
	count, limit, depth int
	sort                string
}

func topCommand(g *globals) *cobra.Command {
	var o topOptions
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show the cluster's live load by user, client host and key prefix",
		Long: `Show the cluster's live load by user, client host and key prefix: requests, writes, bytes and keep-alives per second, and open watches.
The load is summed over all members. The command needs the root role. On a terminal it refreshes until Ctrl-C; elsewhere it prints one report.`,
		Example: `  muster ctl top
  muster ctl top --sort bytes --depth 3
  muster ctl top --count 1 --interval 10s -w json`,
		Args: noArgs(g),
		RunE: g.runPrinting(loadReport{}, o.run),
	}
	fs := cmd.Flags()
	fs.DurationVar(&o.interval, "interval", 2*time.Second, "time between reports, from 1s to 30s")
	fs.IntVar(&o.count, "count", 0, "stop after this many reports; 0 runs until Ctrl-C (default: 0 on a terminal, else 1)")
	fs.IntVar(&o.limit, "limit", 8, "maximum number of rows in each table")
	fs.IntVar(&o.depth, "depth", 2, "number of leading path segments by which keys are grouped, from 1 to 5")
	fs.StringVar(&o.sort, "sort", "requests", "column to sort by: requests, writes, bytes, watches or keep-alives")
	return cmd
}

func (o *topOptions) run(ctx context.Context, v *invocation, _ []string) error {
	if o.interval < time.Second || o.interval > reqstats.Linger/2 {
		return badArgs("invalid --interval %v: must be between 1s and %v", o.interval, reqstats.Linger/2)
	}
	if o.count < 0 {
		return badArgs("invalid --count %d: must not be negative", o.count)
	}
	screen := terminal.Is(v.out) && v.g.format == "simple" && o.count != 1
	if !screen && !v.cmd.Flags().Changed("count") {
		o.count = 1
	}
	in, err := v.inspector(ctx)
	if err != nil {
		return err
	}
	ctx, stop := v.interruptible(ctx)
	defer stop()
	query := url.Values{"limit": {strconv.Itoa(o.limit)}, "depth": {strconv.Itoa(o.depth)}, "sort": {strings.ReplaceAll(o.sort, "-", "_")}}
	for n := 0; ; n++ {
		var r loadReport
		err := in.get(ctx, "top", query, &r)
		if ctx.Err() != nil {
			return nil // Ctrl-C is the normal way to exit
		} else if err != nil {
			return err
		}
		if n > 0 { // the first request only starts the measurement, so there is nothing to print
			if screen {
				fmt.Fprint(v.out, "\x1b[H\x1b[2J")
			}
			if err := v.print(r); err != nil || n == o.count {
				return err
			}
		}
		retry.Sleep(ctx, o.interval)
	}
}

type loadReport inspect.Top

func (r loadReport) tables(yield func(title string, rows []inspect.Row) bool) {
	_ = yield("User", r.Users) && yield("Client", r.Clients) && yield("Prefix", r.Prefixes)
}

func rowName(row inspect.Row) string {
	if row.Other {
		return "(others)"
	}
	return cmp.Or(row.Name, "(none)")
}

func (r loadReport) simple(t *text) {
	t.printf("%.1f requests/s, %.1f writes/s, %.0f watches, measured over %.1f s\n", r.Total.Requests, r.Total.Writes, r.Total.Watches, r.Seconds)
	for _, m := range r.Missing {
		t.printf("%s\n", m.Text)
	}
	for title, rows := range r.tables {
		t.printf("\nREQUESTS/S  WRITES/S     IN/S    OUT/S  KEEP-ALIVES/S  WATCHES  %s\n", strings.ToUpper(title))
		for _, row := range rows {
			t.printf("%10.1f %9.1f %8s %8s %14.1f %8.0f  %s\n",
				row.Requests, row.Writes, phrase.Bytes(int64(row.BytesIn)), phrase.Bytes(int64(row.BytesOut)), row.KeepAlives, row.Watches, rowName(row))
		}
	}
}

func (r loadReport) fields(t *text) {
	t.printf("\"Seconds\" : %.1f\n", r.Seconds)
	for _, m := range r.Missing {
		t.printf("\"Missing\" : %q\n", m.Args["member"])
	}
	for title, rows := range r.tables {
		for _, row := range rows {
			t.printf("\n%q : %q\n\"Requests\" : %.1f\n\"Writes\" : %.1f\n\"BytesIn\" : %.0f\n\"BytesOut\" : %.0f\n\"KeepAlives\" : %.1f\n\"Watches\" : %.0f\n",
				title, rowName(row), row.Requests, row.Writes, row.BytesIn, row.BytesOut, row.KeepAlives, row.Watches)
		}
	}
}
