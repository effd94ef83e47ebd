package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/bench"
)

// A failoverComparison holds the flags and results of `musterlab compare-failover`.
type failoverComparison struct {
	muster, etcd    string
	program         string // the binary of package etcdrecipes
	systems, faults []string
	members, rounds int
	period, timeout time.Duration
	dir, output     string

	log     io.Writer
	network *network // nil unless a fault needs it
	results []*failoverSeries
}

func compareFailoverCommand() *cobra.Command {
	var c failoverComparison
	cmd := &cobra.Command{
		Use:   "compare-failover --etcd PATH --etcd-recipes PATH",
		Short: "Fail the leaders of etcd and Muster, and compare their clients' pauses",
		Long: `Fail the leaders of etcd and Muster, and compare their clients' pauses.

The members have default settings, and all clients use etcd's Go library. Each surviving member
has a writer, a linearizable reader, and a client that locks and unlocks. The leader has a writer.
A round's pause is the longest time between two successes of one client at a surviving member.
The command fails if an acknowledged write is missing, a refused write is present, or a write was
applied twice. Keep the machine otherwise idle.

Faults:
  kill     SIGKILL
  stop     SIGTERM
  freeze   SIGSTOP
  cut      the packets between the leader and its peers are dropped; needs ip and nsenter,
           and a new network namespace, as under 'unshare -rn'`,
		Example: `  make bench-failover
  make bench-failover ARGS='--systems muster --faults kill --members 5 --rounds 50'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := c.validate(); err != nil {
				return err
			}
			ctx, stop := bench.Interruptible(cmd)
			defer stop()

			c.log = cmd.ErrOrStderr()
			err := c.measure(ctx)
			if ctx.Err() != nil {
				err = errors.New("compare-failover: interrupted; the results are partial")
			}
			return errors.Join(c.write(cmd.OutOrStdout()), err)
		},
	}
	f := cmd.Flags()
	addMusterFlag(f, &c.muster)
	f.StringVar(&c.etcd, "etcd", "", "path of the etcd binary, built from cmd/musterlab/etcdserver")
	f.StringVar(&c.program, "etcd-recipes", "", "path of the clients' program, built from cmd/musterlab/etcdrecipes")
	f.StringSliceVar(&c.systems, "systems", []string{kindEtcd, kindMuster}, "systems to measure")
	f.StringSliceVar(&c.faults, "faults", []string{"kill", "stop", "freeze", faultCut}, "faults of the leader")
	f.IntVar(&c.members, "members", 3, "number of members: 3 or 5")
	f.IntVar(&c.rounds, "rounds", 5, "number of rounds for each fault and system")
	f.DurationVar(&c.period, "period", 20*time.Millisecond, "time between the calls of each client")
	f.DurationVar(&c.timeout, "timeout", 5*time.Second, "timeout of each call")
	f.StringVar(&c.dir, "dir", "",
		"parent of the data directories, on a disk that honors fsync (default: the temporary directory)")
	f.StringVarP(&c.output, "write-out", "w", "simple", "output format: simple or markdown")
	return cmd
}

func (c *failoverComparison) validate() error {
	if err := checkMuster(c.muster); err != nil {
		return err
	}
	if _, err := exec.LookPath(c.program); err != nil {
		return usagef("--etcd-recipes: %w: run make bench-failover", err)
	}
	if _, err := exec.LookPath(c.etcd); err != nil && slices.Contains(c.systems, kindEtcd) {
		return usagef("--etcd: %w: run make bench-failover, or pass --systems muster", err)
	}

	unknownSystem := func(kind string) bool { return kind != kindEtcd && kind != kindMuster }
	unknownFault := func(name string) bool { return faults[name] == nil }
	switch {
	case len(c.systems) == 0 || slices.ContainsFunc(c.systems, unknownSystem):
		return usagef("--systems %s: use etcd, muster or both", strings.Join(c.systems, ","))
	case len(c.faults) == 0 || slices.ContainsFunc(c.faults, unknownFault):
		return usagef("--faults %s: use one or more of kill, stop, freeze and cut", strings.Join(c.faults, ","))
	case c.members != 3 && c.members != 5:
		return usagef("--members %d: use 3 or 5", c.members)
	case c.rounds < 1 || c.period <= 0 || c.timeout <= 0:
		return usagef("--rounds, --period and --timeout must be positive")
	case c.output != "simple" && c.output != "markdown":
		return usagef("-w %s: use simple or markdown", c.output)
	case slices.Contains(c.faults, faultCut) && !inNewNamespace():
		return usagef("the fault cut needs a new network namespace: run this command under unshare -rn")
	}
	return nil
}

func (c *failoverComparison) binary(kind string) string {
	if kind == kindEtcd {
		return c.etcd
	}
	return c.muster
}

// measure runs the rounds of each fault on each system.
func (c *failoverComparison) measure(ctx context.Context) (err error) {
	if inNewNamespace() {
		if err := runIP(ctx, nil, "link set lo up"); err != nil {
			return err
		}
	}
	if slices.Contains(c.faults, faultCut) {
		if c.network, err = openNetwork(ctx, c.members); err != nil {
			return err
		}
		defer c.network.close()
	}

	for _, fault := range c.faults {
		for _, kind := range c.systems {
			series := &failoverSeries{fault: fault, kind: kind}
			c.results = append(c.results, series)
			for len(series.rounds) < c.rounds {
				if err := c.measureCluster(ctx, series); err != nil {
					return fmt.Errorf("compare-failover: %s, %s: %w", fault, kind, err)
				}
			}
		}
	}
	return nil
}

// measureCluster starts a cluster, adds rounds to the series and checks their writes. After a
// failure, it keeps the members' logs and data.
func (c *failoverComparison) measureCluster(ctx context.Context, series *failoverSeries) (err error) {
	dir, err := os.MkdirTemp(c.dir, "muster-bench-")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil && ctx.Err() == nil {
			err = fmt.Errorf("%w\nthe members' logs and data are in %s", err, dir)
			return
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}()

	var members []*serverProcess
	rounds := c.rounds
	if series.fault == faultCut {
		// TCP's backoff stalls some connections for seconds after a cut, which would slow the next
		// round's election.
		rounds = 1
		members, err = c.network.newCluster(series.kind, c.binary(series.kind), dir)
	} else {
		members, err = newCluster(series.kind, c.binary(series.kind), dir, -1, c.members)
	}
	if err != nil {
		return err
	}
	for _, s := range members {
		defer func() { err = errors.Join(err, s.kill()) }()
	}
	if err := startAll(ctx, members); err != nil {
		return err
	}

	var calls []call
	for range rounds {
		n := len(series.rounds) + 1
		round, err := c.runRound(ctx, members, faults[series.fault], fmt.Sprint(failoverPrefix, n, "/"))
		if err != nil {
			return fmt.Errorf("round %d: %w", n, err)
		}
		calls = append(calls, round.calls...)
		result := round.summarize()
		series.rounds = append(series.rounds, result)
		fmt.Fprintf(c.log, "round %d/%d %-6s %-6s %v\n", n, c.rounds, series.fault, series.kind, result)
	}
	return auditMembers(ctx, members, calls)
}
