package fleet

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	_ "net/http/pprof" // generators and profiled agents serve profiles on loopback
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/agent"
)

// The driver starts copies of this program in other roles.
const (
	roleVariable                = "FLEET_ROLE"
	pprofVariable               = "FLEET_PPROF"
	roleGenerator               = "generator"
	roleAgent                   = "agent"
	roleFloor, roleFloorClients = "floor", "floor-clients"
)

const followAll = "all"

var (
	partNames = []string{"check", "costs", "fleet", "passwords", "consul", "recovery", "memory"}
	parts     = map[string]func(context.Context, *options) error{
		"check": runCheck, "costs": runCosts, "fleet": runFleet, "passwords": runPasswords, "consul": runConsul,
		"recovery": runRecovery, "memory": runMemory,
	}
	phaseNames = []string{
		"baseline", "idle", "churn", "common", "large", "whole-disk", "download", "leader", "freeze", "halve", "role",
		"restart", "vanish", "members",
	}
)

type options struct {
	muster, consul          string
	dir, lightDir, profiles string
	keep                    bool
	parts, phases           []string
	sizes, compareRates     []int
	follow                  string
	rate                    float64
	checks                  bool

	agents, passwordHosts, largeFollowers int
	lightClients, runs                    int
	shardSize, atOnce, restartAtOnce      int
	serverCores                           int
	coresOfServers, coresOfHosts          string // lists for taskset, or empty
	memberMemory                          int    // in MiB
	garbage                               int64  // in MiB

	idleTime, churnTime, specialTime, diskTime time.Duration
	quietTime                                  time.Duration
	settleTime, leaseWait, patience, tokenTTL  time.Duration

	report *report
}

func (o *options) declare(f *pflag.FlagSet) {
	f.SortFlags = false
	f.StringSliceVar(&o.parts, "parts", partNames[:len(partNames)-2], "parts to run; recovery and memory need root")
	f.IntSliceVar(&o.sizes, "sizes", []int{1000, 3000, 10_000}, "numbers of hosts through which the fleet grows")
	f.StringSliceVar(&o.phases, "phases", phaseNames, "phases of the parts fleet, passwords and recovery to run")
	f.IntVar(&o.runs, "runs", 1, "number of times to run the phases idle, churn and leader on each fleet, and to measure costs")
	f.StringVar(&o.follow, "follow", "used", "mode of the hosts: used, or all, which fits only a few hundred hosts")
	f.Float64Var(&o.rate, "rate", 100, "changes per second")
	f.BoolVar(&o.checks, "checks", true, "give each instance a ttl check, and so a health record")
	f.IntVar(&o.serverCores, "server-cores", 0, "confine all servers together to this many cores, and the hosts to the others; 0 shares all cores")
	f.IntVar(&o.memberMemory, "member-memory", 512, "MiB of memory that each member has in the part memory")
	f.IntVar(&o.agents, "agents", 30, "number of real agents")
	f.IntVar(&o.lightClients, "light-clients", 200, "number of simulated hosts that run the agent's code; in the part fleet, the others are wire hosts")
	f.IntVar(&o.largeFollowers, "large-followers", 30, "number of hosts that follow the service of 5,000 instances")
	f.IntVar(&o.passwordHosts, "password-hosts", 1000, "number of hosts in the part passwords")
	f.IntSliceVar(&o.compareRates, "compare-rates", []int{10, 100}, "changes per second in the part consul")
	f.DurationVar(&o.idleTime, "idle-time", 20*time.Second, "length of an idle phase; twice this in the part check")
	f.DurationVar(&o.churnTime, "churn-time", 20*time.Second, "length of a phase of ordinary changes; twice this in the part check")
	f.DurationVar(&o.specialTime, "special-time", 5*time.Second, "length of the phases common and large")
	f.DurationVar(&o.diskTime, "disk-time", 10*time.Second, "length of the phase whole-disk")
	f.DurationVar(&o.settleTime, "settle-time", 3*time.Second, "pause after growth and a member's restart")
	f.DurationVar(&o.quietTime, "quiet-time", 15*time.Second, "pause before an idle phase")
	f.DurationVar(&o.leaseWait, "lease-wait", 35*time.Second, "how long an event is observed; a lost lease shows only after its 30 s")
	f.DurationVar(&o.patience, "patience", 30*time.Second, "wait after a phase, beyond which a delivery counts as missing")
	f.DurationVar(&o.tokenTTL, "token-ttl", 30*time.Second, "the members' --auth-token-ttl in the part passwords")
	f.IntVar(&o.atOnce, "at-once", 8, "number of hosts that start at a time while the fleet grows")
	f.IntVar(&o.restartAtOnce, "restart-at-once", 200, "number of simulated hosts that restart at a time")
	f.IntVar(&o.shardSize, "shard-size", 125, "number of light clients per generator process")
	f.Int64Var(&o.garbage, "garbage", 7000, "MiB of garbage that the generators may accumulate together while latencies are measured")
	f.StringVar(&o.profiles, "profiles", "", "directory for each phase's CPU and heap profiles of the members, agents and a generator")
	f.StringVar(&o.muster, "muster", "bin/muster", "path of the muster binary")
	f.StringVar(&o.consul, "consul", "consul", "path of the consul binary")
	f.StringVar(&o.dir, "dir", os.TempDir(), "directory on a disk, for the members, the real agents and the logs")
	f.StringVar(&o.lightDir, "light-dir", "/dev/shm", "directory in memory, for the light clients")
	f.BoolVar(&o.keep, "keep", false, "keep the logs and data even if no phase fails")
}

func (o *options) validate() error {
	for _, list := range [][2][]string{{o.parts, partNames}, {o.phases, phaseNames}} {
		for _, name := range list[0] {
			if !slices.Contains(list[1], name) {
				return fmt.Errorf("unknown part or phase %q: use %s", name, strings.Join(list[1], ", "))
			}
		}
	}
	switch {
	case len(o.sizes) == 0 || !slices.IsSorted(o.sizes) || min(o.sizes[0], o.passwordHosts) < baselineHosts || slices.Max(o.sizes) > 60_000:
		return fmt.Errorf("--sizes must rise, and it and --password-hosts must be between %d and 60000", baselineHosts)
	case o.agents < 1 || o.agents >= baselineHosts:
		return fmt.Errorf("--agents must be between 1 and %d", baselineHosts-1)
	case o.memberMemory < 1:
		return errors.New("--member-memory must be positive")
	case o.follow != followAll && o.follow != "used":
		return errors.New("--follow must be used or all")
	case o.rate <= 0 || min(o.runs, o.atOnce, o.restartAtOnce, o.shardSize, o.largeFollowers) < 1:
		return errors.New("--rate, --runs, --at-once, --restart-at-once, --shard-size and --large-followers must be positive")
	case min(o.idleTime, o.churnTime, o.specialTime, o.diskTime, o.leaseWait, o.tokenTTL) < time.Second:
		return errors.New("phases and --token-ttl must last at least 1s")
	}
	return nil
}

func (o *options) wants(phase string) bool { return slices.Contains(o.phases, phase) }

func runRole() error {
	role := os.Getenv(roleVariable)
	if role == "" {
		return drive()
	}
	go func() {
		fmt.Fprintln(os.Stderr, "cannot serve profiles:", http.ListenAndServe(os.Getenv(pprofVariable), nil))
	}()
	switch role {
	case roleAgent:
		return agent.Command().Execute()
	case roleFloor:
		return serveFloor(os.Args[1])
	case roleFloorClients:
		return runFloorClients(os.Args[1], os.Args[2], os.Args[3])
	}
	return serveGenerator()
}

// drive runs the benchmark. A missed goal is a result, but a failed phase is an error.
func drive() (err error) {
	o := &options{report: &report{out: os.Stdout, began: time.Now()}}
	o.declare(pflag.CommandLine)
	pflag.Parse()
	if pflag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q: see --help", pflag.Arg(0))
	}
	if err := errors.Join(o.validate(), o.assignCores()); err != nil {
		return err
	}
	if o.profiles != "" {
		if err := os.MkdirAll(o.profiles, 0o700); err != nil {
			return err
		}
	}
	if o.lightDir, err = os.MkdirTemp(o.lightDir, "muster-fleet-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(o.lightDir)) }()
	if o.dir, err = os.MkdirTemp(o.dir, "muster-fleet-"); err != nil {
		return err
	}
	o.report.note("logs and data are in %s", o.dir)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	signal.Ignore(syscall.SIGPIPE) // clean up even if nothing reads the output
	for _, name := range o.parts {
		if ctx.Err() == nil {
			err = errors.Join(err, parts[name](ctx, o))
		}
	}
	o.report.summarize()
	switch {
	case ctx.Err() == nil && len(o.report.failures) > 0:
		return errors.Join(err, fmt.Errorf("some phases failed: see the logs in %s", o.dir))
	case o.keep:
		return errors.Join(err, ctx.Err())
	}
	return errors.Join(err, ctx.Err(), os.RemoveAll(o.dir))
}
