package brokerload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"
)

type options struct {
	loads                      []string
	members                    []int
	rounds, size               int
	senderCount, receiverCount int
	duration                   time.Duration
	muster, profiles           string
	musterOnly                 bool
}

// Main runs the comparison that the command line asks for, and prints a table to out.
func Main(ctx context.Context, args []string, out io.Writer, broker System) error {
	o, err := parse(args)
	if errors.Is(err, pflag.ErrHelp) {
		return nil
	} else if err != nil {
		return err
	}
	if o.profiles != "" {
		if err := os.MkdirAll(o.profiles, 0o700); err != nil {
			return err
		}
	}
	systems := []System{muster{o.muster}, broker}
	if o.musterOnly {
		systems = systems[:1]
	}

	fmt.Fprintf(out, "Each side shows the median of %d runs: messages per second or µs of delay, the range,\n"+
		"and the servers' + clients' CPU µs per message.\n", o.rounds)
	fmt.Fprintf(out, row, "load", "members", systems[0].Name(), broker.Name(), "ratio", "goal")
	var failures []error
	for _, n := range o.members {
		for _, l := range loads {
			if !slices.Contains(o.loads, l.name) || ctx.Err() != nil {
				continue
			}
			results, err := o.alternate(ctx, o.resize(l), systems, n)
			if err != nil {
				fmt.Fprintf(out, row, l.name, n, "failed", "", "", "")
				failures = append(failures, fmt.Errorf("%s with %d members: %w", l.name, n, err))
				continue
			}
			printRow(out, l, n, results)
		}
	}
	return errors.Join(append(failures, ctx.Err())...)
}

func parse(args []string) (*options, error) {
	var names []string
	var about strings.Builder
	for _, l := range loads {
		names = append(names, l.name)
		fmt.Fprintf(&about, "%s: %s\n", l.name, l.about)
	}

	o := &options{}
	f := pflag.NewFlagSet("bench", pflag.ContinueOnError)
	f.StringVar(&o.muster, "muster", "bin/muster", "path of Muster's binary")
	f.StringSliceVar(&o.loads, "loads", names, "loads to run:\n"+about.String())
	f.IntSliceVar(&o.members, "members", []int{1, 3}, "cluster sizes")
	f.IntVar(&o.rounds, "rounds", 3, "runs of each side; a lone program uses another server in each")
	f.DurationVar(&o.duration, "duration", 2*time.Second, "how long each run sends, after a warm-up")
	f.IntVar(&o.size, "size", 256, "message size in bytes, except in the load large")
	f.IntVar(&o.senderCount, "senders", 0, "number of senders in the loads that have several")
	f.IntVar(&o.receiverCount, "receivers", 0, "number of receivers in the loads that have several")
	f.StringVar(&o.profiles, "profiles", "", "directory for the CPU profiles of each run's clients and servers")
	f.BoolVar(&o.musterOnly, "muster-only", false, "do not run the broker")
	if err := f.Parse(args); err != nil {
		return nil, err
	}

	switch {
	case f.NArg() > 0:
		return nil, fmt.Errorf("unexpected argument %q", f.Arg(0))
	case slices.ContainsFunc(o.loads, func(name string) bool { return !slices.Contains(names, name) }):
		return nil, fmt.Errorf("--loads must be among %s", strings.Join(names, ", "))
	case o.rounds < 1 || o.duration <= 0 || slices.Min(o.members) < 1:
		return nil, errors.New("--rounds, --duration and --members must be positive")
	case o.size < idSize:
		return nil, fmt.Errorf("--size must be at least %d", idSize)
	}
	return o, nil
}

// resize applies --senders and --receivers to a load.
func (o *options) resize(l load) load {
	l.senders, l.receivers = l.senders.resized(o.senderCount), l.receivers.resized(o.receiverCount)
	return l
}

func (r role) resized(n int) role {
	switch {
	case n > 0 && r.programs > 1:
		r.programs = n
	case n > 0 && r.goroutines > 1:
		r.goroutines = n
	}
	return r
}

// alternate starts a cluster of each system, and runs the load on them in turn. It returns each
// system's results.
func (o *options) alternate(ctx context.Context, l load, systems []System, members int) ([][]result, error) {
	var clusters []*cluster
	for _, s := range systems {
		c, err := startCluster(ctx, s, members, l)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.Name(), err)
		}
		defer c.close()
		clusters = append(clusters, c)
	}

	results := make([][]result, len(clusters))
	for round := range o.rounds {
		for i, c := range clusters {
			r := run{load: l, options: o, cluster: c, round: round}
			res, err := r.measure(ctx)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", c.Name(), err)
			}
			results[i] = append(results[i], res)
		}
	}
	return results, nil
}

const row = "%-13s %7v  %-36s %-36s %5s  %s\n"

func printRow(out io.Writer, l load, members int, results [][]result) {
	ours, text := summarize(results[0])
	if len(results) == 1 {
		fmt.Fprintf(out, row, l.name, members, text, "", "", "")
		return
	}

	theirs, theirText := summarize(results[1])
	ratio, verdict := ours/theirs, ""
	switch goal, ok := l.goals[members]; {
	case l.single:
		verdict = "≤ the last release's"
	case l.goals == nil:
		verdict = "≥ the last release's"
	case ok && ratio < goal:
		verdict = fmt.Sprintf("≥ %v, missed", goal)
	case ok:
		verdict = fmt.Sprintf("≥ %v", goal)
	}
	fmt.Fprintf(out, row, l.name, members, text, theirText, fmt.Sprintf("%.2f", ratio), verdict)
}

// summarize returns the median figure of one side, and the text of its column.
func summarize(results []result) (float64, string) {
	var figures, servers, clients []float64
	for _, r := range results {
		figures = append(figures, r.figure)
		servers, clients = append(servers, r.serverCPU), append(clients, r.clientCPU)
	}
	return median(figures), fmt.Sprintf("%6.0f (%.0f-%.0f) %.0f+%.0f",
		median(figures), slices.Min(figures), slices.Max(figures), median(servers), median(clients))
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
