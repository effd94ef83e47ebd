package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/load/process"
	"github.com/musterhq/muster/internal/load/scrape"
)

const (
	lockGoal    = 2.0 // the ratio of Muster's rate to etcd's
	lockRow     = "%-6s %7v %10v %9s %9s %6s %-7s %13s %13s %15s\n"
	lockHeading = `
Turns at one lock: Muster's SDK on Muster, and etcd's concurrency package on etcd. Sessions last 10 s.
  do     lock.Do; with etcd: NewSession, NewMutex, Lock, Unlock and Session.Close for each turn
  mutex  Lock and Unlock on a session that each contender keeps
Contenders share at most 50 clients, which are spread over the members, starting with a follower.
Costs are per turn, as Muster / etcd. CPU is that of all members and clients. The goal is a ratio of %v.

`
)

// A lockComparison is the part "lock" of `musterlab recipes`. Package etcdrecipes generates the load
// for both servers.
type lockComparison struct {
	etcd       string
	calls      []string
	members    []int
	contenders []int
	rounds     int
	profiles   string

	program  string // the binary of package etcdrecipes
	duration time.Duration
}

func (c *lockComparison) addFlags(f *pflag.FlagSet) {
	f.StringVar(&c.etcd, "etcd", "", "lock: path of the etcd binary, built from cmd/musterlab/etcdserver")
	f.StringSliceVar(&c.calls, "calls", []string{"do", "mutex"}, "lock: calls to compare")
	f.IntSliceVar(&c.members, "members", []int{1, 3}, "lock: cluster sizes")
	f.IntSliceVar(&c.contenders, "contenders", []int{1, 50, 500}, "lock: numbers of contenders")
	f.IntVar(&c.rounds, "rounds", 1, "lock: number of rounds; the round with the median rate is printed")
	f.StringVar(&c.profiles, "profiles", "", "lock: directory for CPU profiles of Muster's clients and leader")
}

func (c *lockComparison) validate() error {
	if c.etcd == "" || c.program == "" {
		return usagef("the part lock needs --etcd and --etcd-recipes: run make bench-recipes PARTS=lock")
	}
	if slices.ContainsFunc(c.calls, func(call string) bool { return call != "do" && call != "mutex" }) {
		return usagef("--calls %s: use do or mutex", strings.Join(c.calls, ","))
	}
	if slices.Min(slices.Concat(c.members, c.contenders, []int{c.rounds})) < 1 {
		return usagef("--members, --contenders and --rounds must be positive")
	}
	return nil
}

func (c *lockComparison) run(ctx context.Context, out io.Writer, muster, dir string) error {
	if c.profiles != "" {
		if err := os.MkdirAll(c.profiles, 0o750); err != nil {
			return err
		}
	}
	fmt.Fprintf(out, lockHeading, lockGoal)
	fmt.Fprintf(out, lockRow, "call", "members", "contenders", "Muster /s", "etcd /s", "ratio", "",
		"log entries", "requests", "CPU µs")
	for _, n := range c.members {
		if err := c.compareOn(ctx, out, muster, dir, n); err != nil {
			return err
		}
	}
	return nil
}

// compareOn prints the rows for clusters of n members. The two clusters take turns, so that a
// change in the machine's speed affects both.
func (c *lockComparison) compareOn(ctx context.Context, out io.Writer, muster, dir string, n int) error {
	var clusters [2][]*serverProcess
	for i, s := range []struct{ kind, binary string }{{kindMuster, muster}, {kindEtcd, c.etcd}} {
		members, err := newCluster(s.kind, s.binary, filepath.Join(dir, s.kind), -1, n)
		if err != nil {
			return err
		}
		for _, m := range members {
			defer m.remove() //nolint:errcheck // the results are printed already
			if c.profiles != "" {
				m.args = append(m.args, "--enable-pprof")
			}
		}
		if err := startAll(ctx, members); err != nil {
			return err
		}
		clusters[i] = members
	}
	for _, call := range c.calls {
		for _, contenders := range c.contenders {
			var rounds [2][]lockCounts
			for range c.rounds {
				for i, members := range clusters {
					r, err := c.measure(ctx, members, call, contenders)
					if err != nil {
						return fmt.Errorf("%s, %s with %d contenders: %w", members[0].kind, call, contenders, err)
					}
					rounds[i] = append(rounds[i], r)
				}
			}
			ours, theirs := medianRound(rounds[0]), medianRound(rounds[1])
			both := func(format string, a, b float64) string {
				return fmt.Sprintf(format+" / "+format, a/ours.turns, b/theirs.turns)
			}
			ratio := ours.rate() / theirs.rate()
			fmt.Fprintf(out, lockRow, call, n, contenders, figure(ours.rate()), figure(theirs.rate()),
				fmt.Sprintf("%.2f", ratio), verdict(ratio >= lockGoal), both("%.2f", ours.entries, theirs.entries),
				both("%.2f", ours.requests, theirs.requests), both("%.0f", ours.micros, theirs.micros))
		}
	}
	return nil
}

// lockCounts are the totals of a lock's load. requests counts gRPC calls, of which a stream is one,
// and micros is CPU time.
type lockCounts struct{ seconds, turns, entries, requests, micros float64 }

func (c lockCounts) rate() float64 { return c.turns / c.seconds }

func (c lockCounts) since(before lockCounts) lockCounts {
	return lockCounts{
		c.seconds - before.seconds, c.turns - before.turns, c.entries - before.entries,
		c.requests - before.requests, c.micros - before.micros,
	}
}

func medianRound(rounds []lockCounts) lockCounts {
	slices.SortFunc(rounds, func(a, b lockCounts) int { return cmp.Compare(a.rate(), b.rate()) })
	return rounds[len(rounds)/2]
}

// measure runs one load on a cluster, and returns its totals after a warm-up.
func (c *lockComparison) measure(
	ctx context.Context, members []*serverProcess, call string, contenders int,
) (_ lockCounts, err error) {
	if members, err = leaderLast(ctx, members); err != nil {
		return lockCounts{}, err
	}
	var endpoints []string
	for _, m := range members {
		endpoints = append(endpoints, m.addr)
	}
	leader, profile := members[len(members)-1], ""
	cmd := exec.CommandContext(ctx, c.program, "-lock", call, "-library", leader.kind,
		"-contenders", strconv.Itoa(contenders), "-endpoints", strings.Join(endpoints, ","))
	if c.profiles != "" && leader.kind == kindMuster {
		profile = filepath.Join(c.profiles, fmt.Sprintf("%s-%d-%d", call, len(members), contenders))
		cmd.Args = append(cmd.Args, "-cpuprofile", profile+"-client.pprof")
	}
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return lockCounts{}, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return lockCounts{}, err
	}
	if err := cmd.Start(); err != nil {
		return lockCounts{}, err
	}
	var profiling errgroup.Group
	defer func() { err = errors.Join(err, profiling.Wait(), in.Close(), cmd.Wait()) }()

	// The program gives its first answer once every contender has had a turn.
	var totals [3]lockCounts
	began := time.Now()
	for i, d := range []time.Duration{0, c.duration / 6, c.duration} {
		if i == 2 && profile != "" {
			profiling.Go(func() error { return saveProfile(ctx, leader.addr, d, profile+"-member.pprof") })
		}
		retry.Sleep(ctx, d)
		fmt.Fprintln(in)
		if _, err := fmt.Fscanln(out, &totals[i].turns); err != nil {
			return lockCounts{}, fmt.Errorf("%s gave no count: %w", c.program, err)
		}
		totals[i].seconds = time.Since(began).Seconds()
		if err := totals[i].addCosts(ctx, members, cmd.Process.Pid); err != nil {
			return lockCounts{}, err
		}
	}
	return totals[2].since(totals[1]), nil
}

// addCosts adds what the members and the client process have spent so far.
func (c *lockCounts) addCosts(ctx context.Context, members []*serverProcess, client int) error {
	const entries = "etcd_server_proposals_committed_total"
	pids := []int{client}
	for _, m := range members {
		found, err := m.metrics(ctx, entries, "grpc_server_started_total")
		if err != nil {
			return err
		}
		c.entries = max(c.entries, found[entries])
		delete(found, entries)
		for _, n := range found {
			c.requests += n
		}
		pids = append(pids, m.pid())
	}
	for _, pid := range pids {
		used, _ := process.CPU(pid) // 0 if unavailable
		c.micros += float64(used.Microseconds())
	}
	return nil
}

// leaderLast returns the members with their leader at the end.
func leaderLast(ctx context.Context, members []*serverProcess) ([]*serverProcess, error) {
	const isLeader = "etcd_server_is_leader"
	for i, m := range members {
		found, err := m.metrics(ctx, isLeader)
		if err != nil || found[isLeader] == 1 {
			return slices.Concat(members[i+1:], members[:i+1]), err
		}
	}
	return nil, errors.New("the cluster has no leader")
}

// saveProfile writes a CPU profile of the member at addr to a file. It rounds d up to seconds.
func saveProfile(ctx context.Context, addr string, d time.Duration, file string) error {
	s := scrape.New(addr)
	defer s.Close()
	body, err := s.Get(ctx, fmt.Sprintf("/debug/pprof/profile?seconds=%.0f", math.Ceil(d.Seconds())))
	if err != nil {
		return err
	}
	defer body.Close()
	profile, err := io.ReadAll(body)
	if err != nil {
		return err
	}
	return os.WriteFile(file, profile, 0o600)
}
