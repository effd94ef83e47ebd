package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/load/process"
)

// A comparison holds the flags and results of `musterlab compare`.
type comparison struct {
	binaries  map[string]string // executable paths, by kind of server
	generator string            // path of the Muster binary that generates the load
	muster    string            // path of the Muster binary under test
	etcdctl   string            // path of etcd's client
	rounds    int
	quick     bool
	size      sizes
	dir       string
	output    string
	cores     pinning
	parts     []string
	log       io.Writer
	results   measurements
	mayFail   float64 // fraction of operations that may fail

	etcdRecipes string // path of the program that generates the serial loads
}

// sizes sets the scale of a comparison.
type sizes struct {
	keys, puts, reads, keepAlives, watchPuts int
	million, objects                         int
	clients                                  int // maximum number of grpc-go clients
	commands                                 int // runs of each ctl command
	settle, perLoad, idle                    time.Duration
	steady                                   time.Duration // see steadyMemory
}

func fullSize() sizes {
	return sizes{
		keys: 100000, puts: 200000, reads: 300000, keepAlives: 300000, watchPuts: 1000, million: 1000000, objects: 100000,
		clients: 1000, commands: 25, settle: 30 * time.Second, perLoad: 5 * time.Second, idle: time.Minute,
		steady: 8 * time.Second,
	}
}

func quickSize() sizes {
	return sizes{
		keys: 10000, puts: 20000, reads: 30000, keepAlives: 30000, watchPuts: 200, million: 50000, objects: 10000,
		clients: 1000, commands: 5, settle: 2 * time.Second, perLoad: 1500 * time.Millisecond, idle: 5 * time.Second,
		steady: time.Second,
	}
}

func compareCommand() *cobra.Command {
	c := comparison{binaries: map[string]string{}, results: measurements{}}
	var etcd, baseline string
	var turn, idle time.Duration
	cmd := &cobra.Command{
		Use:   "compare --etcd PATH",
		Short: "Run the same loads on etcd and Muster and compare the medians",
		Long: `Run the same loads on etcd and Muster and compare the medians.

Each server runs alone, with default settings, in a new directory on the same disk, on the
first core. The load generator runs on the second. Rounds alternate between the servers.
Three rounds of the default parts take about 25 minutes. Keep the machine otherwise idle.

Parts with Muster's own generator:
  plain        put, range, keep-alive and watch from 1000 clients
  secured      put, range and keep-alive over TLS, as a user
  million      memory use, restart time and paged reads with a million keys
  lists        lists of Kubernetes objects
Parts with ordinary grpc-go clients:
  light        one client, ten clients with pauses, 500 watches, 500 keep-alives
  crowd        put, range and keep-alive from 1000 clients
  crowd-tls    put and range from 1000 clients over TLS, as a user with a role
  three        reads from 1000 clients on three members, which share the servers' core
  serial       put, read, keep-alive and lock, one at a time, on each of three members in
               turn; Muster also answers DNS queries, and no process is pinned to a core
  idle         one idle member
  idle-three   three idle members
  footprint    memory of idle connections and of 100,000 keys
  peak         peak memory while 100,000 keys are written
Part with the command-line clients:
  ctl          CPU time of 'ctl put' and 'ctl get', beside etcdctl's`,
		Example: "  make bench-etcd\n  musterlab compare --etcd bin/bench-etcd-server -w markdown",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := c.prepare(cmd); err != nil {
				return err
			}
			c.binaries[kindMuster] = c.muster
			switch {
			case (etcd == "") == (baseline == ""):
				return usagef("pass either --etcd or --baseline, or run make bench-etcd")
			case etcd != "":
				c.binaries[kindEtcd] = etcd
			default:
				c.binaries[kindBaseline] = baseline
			}
			if err := c.validate(); err != nil {
				return err
			}
			c.size = fullSize()
			if c.quick {
				c.size = quickSize()
			}
			c.size.perLoad, c.size.idle = cmp.Or(turn, c.size.perLoad), cmp.Or(idle, c.size.idle)
			return c.run(cmd)
		},
	}
	f := cmd.Flags()
	f.StringVar(&etcd, "etcd", "", "path of the etcd binary, built from cmd/musterlab/etcdserver")
	f.StringVar(&c.etcdctl, "etcdctl", "etcdctl", "path of the etcdctl binary, for the part ctl")
	f.StringVar(&baseline, "baseline", "", "path of another muster binary, to compare with instead of etcd")
	f.StringVar(&c.etcdRecipes, "etcd-recipes", "bin/bench-etcd-recipes",
		"path of the program for the part serial, built from cmd/musterlab/etcdrecipes")
	c.addTo(f)
	f.StringSliceVar(&c.parts, "parts", []string{partPlain, partSecured, partMillion, partLists}, "groups of benchmarks to run, from the parts listed above")
	f.DurationVar(&turn, "turn", 0, "duration of each load with grpc-go clients (default 5s)")
	f.DurationVar(&idle, "idle", 0, "how long idle members are measured (default 1m)")
	f.BoolVar(&c.quick, "quick", false, "run a short smoke test, with unreliable results")
	f.StringVar(&c.dir, "dir", "", "parent of the data directories, on a disk that honors fsync (default: the temporary directory)")
	f.StringVarP(&c.output, "write-out", "w", "simple", "output format: simple, markdown or json")
	return cmd
}

// addTo declares the flags that all comparisons share.
func (c *comparison) addTo(f *pflag.FlagSet) {
	addMusterFlag(f, &c.muster)
	f.StringVar(&c.generator, "generator", "", "path of the muster binary that generates the load (default: --muster)")
	f.IntVar(&c.rounds, "rounds", 3, "number of rounds; the medians are printed")
}

// prepare checks Muster's binaries, and picks one core for the generator and one for the servers.
func (c *comparison) prepare(cmd *cobra.Command) error {
	if err := checkMuster(c.muster); err != nil {
		return err
	}
	c.generator = cmp.Or(c.generator, c.muster)
	if _, err := exec.LookPath(c.generator); err != nil {
		return usagef("--generator: %w", err)
	}

	c.cores, c.log = pin(), cmd.ErrOrStderr()
	return nil
}

func (c *comparison) validate() error {
	switch c.output {
	case "simple", "markdown", "json":
	default:
		return usagef("-w %s: use simple, markdown or json", c.output)
	}
	for _, name := range c.parts {
		if parts[name] == nil {
			return usagef("--parts %s is unknown: use one or more of %s", name, strings.Join(slices.Sorted(maps.Keys(parts)), ", "))
		}
	}
	if c.rounds < 1 {
		return usagef("--rounds %d: use 1 or more", c.rounds)
	}
	for kind, path := range c.binaries {
		if _, err := exec.LookPath(path); err != nil {
			return usagef("--%s: %w", kind, err)
		}
	}
	if _, err := exec.LookPath(c.etcdctl); err != nil && c.runsEtcdctl() {
		return usagef("--etcdctl: %w", err)
	}
	if _, err := exec.LookPath(c.etcdRecipes); err != nil && slices.Contains(c.parts, partSerial) {
		return usagef("--etcd-recipes: %w: run make bench-etcd", err)
	}
	return nil
}

// kindBaseline is the side of a comparison on which another build of Muster replaces etcd.
const kindBaseline = "baseline"

// other returns the side that Muster is compared with.
func (c *comparison) other() string {
	if c.binaries[kindBaseline] != "" {
		return kindBaseline
	}
	return kindEtcd
}

func (c *comparison) runsEtcdctl() bool {
	return c.other() == kindEtcd && slices.Contains(c.parts, partCtl)
}

// The names of the parts of a comparison, as --parts accepts them.
const (
	partPlain, partSecured, partMillion, partLists = "plain", "secured", "million", "lists"
	partThree, partIdleThree                       = "three", "idle-three"
	partCrowdTLS                                   = "crowd-tls"
	partCtl                                        = "ctl"
	partSerial                                     = "serial"
)

var parts = map[string]func(context.Context, *run) error{
	partPlain: hotLoads, partSecured: securedLoads, partMillion: millionKeys, partLists: lists, partCrowdTLS: securedCrowdLoads,
	"light": lightLoads, "crowd": crowdLoads, partThree: threeLoads, "idle": idleLoad, partIdleThree: idleLoad, "footprint": footprint,
	partCtl: commandCosts, partSerial: serialLoads, "peak": peakMemory,
}

// run measures all rounds and prints the results, even after an error or an interrupt.
func (c *comparison) run(cmd *cobra.Command) error {
	ctx, stop := bench.Interruptible(cmd)
	defer stop()
	if c.cores.server < 0 {
		fmt.Fprintln(c.log, "warning: cannot pin the servers and the load generator to separate cores; they will share the CPU")
	}
	err := c.measure(ctx)
	if ctx.Err() != nil {
		err = errors.New("compare: interrupted; the results are partial")
	}
	return errors.Join(c.results.write(cmd.OutOrStdout(), c.output, c.other(), c.environment()), err)
}

func (c *comparison) measure(ctx context.Context) error {
	for round := 1; round <= c.rounds; round++ {
		for _, part := range c.parts {
			for _, side := range []string{c.other(), kindMuster} {
				if err := c.runPart(ctx, side, round, part); err != nil {
					return fmt.Errorf("compare: round %d, %s: %w", round, side, err)
				}
			}
		}
	}
	return nil
}

// environment returns the heading lines that describe the servers and the setup.
func (c *comparison) environment() []string {
	programs := [][]string{{c.binaries[kindEtcd], "--version"}, {c.binaries[kindMuster], "version"}}
	if c.other() == kindBaseline {
		programs[0] = []string{c.binaries[kindBaseline], "version"}
	}
	if c.runsEtcdctl() {
		programs = append(programs, []string{c.etcdctl, "version"})
	}
	var lines []string
	for _, args := range programs {
		lines = append(lines, versionLine(args[0], args[1]))
	}
	where := "server and generator share the cores"
	if c.cores.server >= 0 {
		where = fmt.Sprintf("server on core %d, generator on core %d", c.cores.server, c.cores.generator)
		if slices.Contains(c.parts, partSerial) {
			where += ", except for one request at a time"
		}
	}
	size := ""
	if c.quick {
		size = "; --quick: the results are unreliable"
	}
	return append(lines, fmt.Sprintf("%s; medians of %d rounds%s", where, c.rounds, size))
}

// versionLine returns the first line that a program prints for arg. It ignores errors, because a
// missing version must not prevent printing the results.
func versionLine(program, arg string) string {
	out, _ := exec.Command(program, arg).Output()
	first, _, _ := strings.Cut(string(out), "\n")
	return first
}

// A run executes one part of a comparison, in one round, against one kind of server.
type run struct {
	*comparison
	*serverProcess // the first member
	members        []*serverProcess
	round          int
	side           string // kindMuster, kindEtcd or kindBaseline
}

// runPart starts a fresh cluster in a temporary directory, runs one part, and removes the cluster.
func (c *comparison) runPart(ctx context.Context, side string, round int, part string) (err error) {
	dir, err := os.MkdirTemp(c.dir, "muster-bench-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	kind, core, n := side, c.cores.server, 1
	if side == kindBaseline {
		kind = kindMuster
	}
	switch part {
	case partThree, partIdleThree:
		n = 3
	case partSerial: // on one core, the members would wait for each other
		core, n = -1, 3
	}
	members, err := newCluster(kind, c.binaries[side], filepath.Join(dir, kind), core, n)
	if err != nil {
		return err
	}
	if part == partSecured || part == partCrowdTLS {
		if err := members[0].enableTLS(); err != nil {
			return err
		}
	}
	for _, s := range members {
		defer func() { err = errors.Join(err, s.remove()) }()
	}
	if err := startAll(ctx, members); err != nil {
		return err
	}
	return parts[part](ctx, &run{comparison: c, serverProcess: members[0], members: members, round: round, side: side})
}

// logStep prints a progress message.
func (r *run) logStep(what string) {
	fmt.Fprintf(r.log, "round %d/%d %-6s %s\n", r.round, r.rounds, r.side, what)
}

// record adds a measurement to the results.
func (r *run) record(m metric, v float64) {
	if r.other() != kindEtcd {
		m.target = 0 // the targets are ratios to etcd
	}
	r.results.add(m, r.side, v)
}

// load runs a subcommand of `muster bench` against the members.
func (r *run) load(ctx context.Context, args ...string) (*bench.Result, error) {
	args = slices.Concat(args, r.clientFlags)
	for _, s := range r.members {
		args = append(args, "--endpoints", s.addr, "--server-pid", strconv.Itoa(s.pid()))
	}
	return r.generate(ctx, args...)
}

// generate runs a subcommand of `muster bench` in a child process on the generator's core.
func (c *comparison) generate(ctx context.Context, args ...string) (*bench.Result, error) {
	args = append([]string{"bench", "-w", "json"}, args...)
	cmd := exec.CommandContext(ctx, c.generator, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 10 * time.Second
	cmd.SysProcAttr, cmd.Env = ownGroup(), defaultEnviron(os.Environ())
	var out, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &stderr
	err := startOn(cmd, c.cores.generator)
	if err == nil {
		err = cmd.Wait()
	}
	var res bench.Result
	parseErr := json.Unmarshal(out.Bytes(), &res)
	if err != nil && (parseErr != nil || float64(res.Failed) > c.mayFail*float64(res.Operations)) {
		return nil, fmt.Errorf("benchmark %s failed: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	if parseErr != nil {
		return nil, fmt.Errorf("cannot parse the output of the benchmark %s: %w", strings.Join(args, " "), parseErr)
	}
	if res.Interrupted || ctx.Err() != nil {
		return nil, fmt.Errorf("benchmark %s failed: %w", strings.Join(args, " "), context.Cause(ctx))
	}
	return &res, nil
}

// loadDNS measures the performance of DNS queries to the server s. The argument total is the number
// of queries. A warm-up of total/10 queries runs first.
func (c *comparison) loadDNS(
	ctx context.Context, s *serverProcess, name, qtype string, total int,
) (*bench.Result, error) {
	args := []string{"dns", name, "--type", qtype, "--server", s.dns, "--server-pid", strconv.Itoa(s.pid())}
	args = append(args, "--timeout=5s", "--total") // only CPU time is measured, so a late answer counts
	if _, err := c.generate(ctx, append(args, strconv.Itoa(max(total/10, 1)))...); err != nil {
		return nil, err
	}
	return c.generate(ctx, append(args, strconv.Itoa(total))...)
}

// measureRounds calls measure for each kind of server in each round, with a new temporary
// directory.
func (c *comparison) measureRounds(cmd *cobra.Command, kinds []string, measure func(ctx context.Context, kind, dir string) error) error {
	ctx, stop := bench.Interruptible(cmd)
	defer stop()
	for round := 1; round <= c.rounds; round++ {
		for _, kind := range kinds {
			fmt.Fprintf(c.log, "round %d/%d %s\n", round, c.rounds, kind)
			dir, err := os.MkdirTemp("", "muster-bench-")
			if err == nil {
				err = errors.Join(measure(ctx, kind, dir), os.RemoveAll(dir))
			}
			if err != nil {
				return fmt.Errorf("%s: round %d, %s: %w", cmd.Name(), round, kind, err)
			}
		}
	}
	return nil
}

// warmUpSeed is the random seed of warm-ups. It differs from the seed of every round, so that the
// warm-up does not prefetch the keys that are measured.
const warmUpSeed = "1000000"

// loadAfterWarmUp runs a load of n operations after an unmeasured warm-up of n/10.
func (r *run) loadAfterWarmUp(ctx context.Context, n int, args ...string) (*bench.Result, error) {
	if _, err := r.load(ctx, append(args, "--seed", warmUpSeed, "--total", strconv.Itoa(max(n/10, 1)))...); err != nil {
		return nil, err
	}
	return r.load(ctx, append(args, "--seed", strconv.Itoa(r.round), "--total", strconv.Itoa(n))...)
}

// A hotLoad is one of the standard loads: 100 connections, 1000 clients, 8-byte keys and 256-byte
// values.
type hotLoad struct {
	name, unit string
	n          int
	target     float64
	args       []string
}

func hotLoads(ctx context.Context, r *run) error {
	return r.runHotLoads(ctx, "", "put", "range", "lease", "watch")
}

// securedLoads runs the standard loads over TLS with authentication enabled.
func securedLoads(ctx context.Context, r *run) error {
	if err := r.enableAuth(ctx); err != nil {
		return err
	}
	return r.runHotLoads(ctx, " over TLS, as a user", "put", "range", "lease")
}

func (r *run) runHotLoads(ctx context.Context, how string, commands ...string) error {
	size := r.size
	space := []string{"--key-space-size", strconv.Itoa(size.keys)}
	r.logStep(fmt.Sprintf("fill with %d keys", size.keys))
	if _, err := r.load(ctx, append([]string{"put", "--sequential-keys", "--total", strconv.Itoa(size.keys)}, space...)...); err != nil {
		return err
	}
	for _, l := range []hotLoad{
		{"put", "put", size.puts, 0.55, append([]string{"put"}, space...)},
		{"linearizable range", "read", size.reads, 0.55, append([]string{"range"}, space...)},
		{"serializable range", "read", size.reads, 0, append([]string{"range", "--consistency", "s"}, space...)},
		{"lease keep-alive", "keep-alive", size.keepAlives, 0, []string{"lease"}},
		{"watch, 1000 watchers of a key", "delivery", size.watchPuts, 0, []string{"watch"}},
	} {
		if !slices.Contains(commands, l.args[0]) {
			continue
		}
		l.name += how
		r.logStep(l.name)
		res, err := r.loadAfterWarmUp(ctx, l.n, l.args...)
		if err != nil {
			return err
		}
		if res.ServerMicros == 0 {
			return fmt.Errorf("%s: cannot measure the server's CPU time: %s", l.name, res.Note)
		}
		r.record(metric{name: l.name, what: "server CPU a " + l.unit, unit: "µs", target: l.target}, res.ServerMicros)
		r.record(metric{name: l.name, what: "rate", unit: "/s"}, res.PerSecond)
		r.record(metric{name: l.name, what: "p50", unit: "ms"}, res.Latency.P50)
		r.record(metric{name: l.name, what: "p99", unit: "ms"}, res.Latency.P99)
		r.record(metric{name: l.name, what: generatorCPU, unit: "µs"}, res.GeneratorMicros)
	}
	return r.stop(syscall.SIGTERM)
}

// generatorCPU is the label of the load generator's CPU time, which the report compares with the
// server's CPU time.
const generatorCPU = "generator CPU"

// millionKeys fills a large store and measures its memory use, its restart time and the latency of
// reading one page of keys.
func millionKeys(ctx context.Context, r *run) error {
	size := r.size
	name := fmt.Sprintf("%d keys × 100 B", size.million)
	r.logStep("load " + name)
	n := strconv.Itoa(size.million)
	res, err := r.load(ctx, "put", "--sequential-keys", "--total", n, "--key-space-size", n, "--val-size", "100")
	if err != nil {
		return err
	}
	r.record(metric{name: name, what: "load", unit: "/s"}, res.PerSecond)
	if !retry.Sleep(ctx, size.settle) {
		return ctx.Err()
	}
	mem, err := process.MemoryOf(r.pid())
	if err != nil {
		return err
	}
	r.record(metric{name: name, what: "resident memory", unit: "MiB", target: 0.8}, bench.Mebi(mem.Resident))

	r.logStep("range limit=100")
	page := []string{"range", "", "--from-key", "--limit", "100", "--conns", "1", "--clients", "1"}
	if res, err = r.loadAfterWarmUp(ctx, 50, page...); err != nil {
		return err
	}
	r.record(metric{name: name, what: "range limit=100, median", unit: "ms", target: 0.05}, res.Latency.P50)

	// Measure SIGKILL first. A clean shutdown writes a checkpoint, which would also speed up the
	// restart after SIGKILL.
	for _, end := range []struct {
		sig  syscall.Signal
		name string
	}{{syscall.SIGKILL, "SIGKILL"}, {syscall.SIGTERM, "SIGTERM"}} {
		r.logStep("restart after " + end.name)
		took, err := r.restart(ctx, end.sig)
		if err != nil {
			return err
		}
		r.record(metric{name: name, what: "restart after " + end.name, unit: "ms", target: 0.5}, bench.Millis(took))
	}
	return r.stop(syscall.SIGTERM)
}

// The lists benchmark measures the list requests that the Kubernetes API server makes. The API
// server reads small pages for its clients. It fills its watch cache by reading large pages or, in
// newer releases, one streamed list.
func lists(ctx context.Context, r *run) error {
	n := r.size.objects
	all, name := strconv.Itoa(n), fmt.Sprintf("%d objects × 4 KB", n)
	r.logStep("load " + name)
	if _, err := r.load(ctx, "put", "--sequential-keys", "--total", all, "--key-space-size", all, "--val-size", "4096"); err != nil {
		return err
	}
	// Restart the server, because memory left over from loading would hide the cost of the lists.
	if _, err := r.restart(ctx, syscall.SIGTERM); err != nil {
		return err
	}
	for _, l := range []struct {
		what  string
		pages int
		args  []string
	}{
		{"a list by pages of 500", n / 500, []string{"--limit", "500"}},
		{"a watch cache's start, pages of 10000", max(n/10000, 1), []string{"--limit", "10000"}},
		{"a list streamed", 1, []string{"", "--from-key", "--stream"}},
	} {
		r.logStep(l.what)
		const times = 3
		args := append([]string{"range", "--conns", "1", "--clients", "1", "--key-space-size", all, "--total", strconv.Itoa(times * l.pages)}, l.args...)
		res, err := r.load(ctx, args...)
		if err != nil {
			return err
		}
		r.record(metric{name: name, what: "server CPU of " + l.what, unit: "ms", target: 1}, res.ServerMicros*float64(l.pages)/1000)
		r.record(metric{name: name, what: "memory of " + l.what, unit: "MiB"}, bench.Mebi(res.ServerAdded))
	}
	return r.stop(syscall.SIGTERM)
}
