package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/load/process"
)

// queryPeriod is the time between a member's DNS queries during the serial loads.
const queryPeriod = 2 * time.Second

// A serialLoad sends one request at a time to each member in turn. Package etcdrecipes generates
// it, because the lock needs etcd's client.
type serialLoad struct {
	name, operation string
	writes          bool
	cpu, latency    float64 // the targets
}

// serialLoads measures a lightly loaded cluster. Muster's members also answer DNS queries, as they
// do for most users.
func serialLoads(ctx context.Context, r *run) (err error) {
	if r.kind == kindMuster {
		if err := registerWeb(ctx, r.addr); err != nil {
			return err
		}

		querying, stop := context.WithCancel(ctx)
		var queries errgroup.Group
		for _, s := range r.members {
			queries.Go(func() error { return s.keepQuerying(querying) })
		}
		defer func() {
			stop()
			err = errors.Join(err, queries.Wait())
		}()
	}

	retry.Sleep(ctx, r.size.perLoad) // let the members finish their startup work
	for _, l := range []serialLoad{
		{"put", "put", true, 0.5, 0.7},
		{"linearizable read", "read", false, 0.4, 0.6},
		{"keep-alive", "keep-alive", false, 0.45, 0.6},
		{"lock and unlock", "lock", true, 0.55, 0.75},
	} {
		if err := r.runSerialLoad(ctx, l); err != nil {
			return fmt.Errorf("%s: %w", l.name, err)
		}
	}
	return nil
}

// keepQuerying sends the server a DNS query in each queryPeriod, until ctx ends or a query fails.
func (s *serverProcess) keepQuerying(ctx context.Context) error {
	for ctx.Err() == nil {
		if err := s.awaitWeb(ctx); err != nil && ctx.Err() == nil {
			return err
		}
		retry.Sleep(ctx, queryPeriod)
	}
	return nil
}

func (r *run) runSerialLoad(ctx context.Context, l serialLoad) (err error) {
	name := "three members: " + l.name + ", one at a time"
	r.logStep(name)

	var endpoints []string
	var pids []int
	for _, s := range r.members {
		endpoints, pids = append(endpoints, s.addr), append(pids, s.pid())
	}
	meter, err := bench.NewMeter(pids...)
	if err != nil {
		return err
	}

	cmd := exec.CommandContext(ctx, r.etcdRecipes, "-serial", l.operation, "-library", r.kind,
		"-duration", (r.size.perLoad / 2).String(), "-endpoints", strings.Join(endpoints, ","))
	cmd.Stderr, cmd.Env = os.Stderr, defaultEnviron(os.Environ())
	in, out, err := startPiped(cmd)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close(), cmd.Wait()) }()
	if _, err := fmt.Fscanln(out); err != nil {
		return fmt.Errorf("%s did not warm up: %w", r.etcdRecipes, err)
	}

	var report h2load.Report
	var p50 time.Duration
	workers := process.KernelWorkers()
	meter.Begin()
	fmt.Fprintln(in)
	if _, err := fmt.Fscanln(out, &report.Done, &p50); err != nil {
		return fmt.Errorf("%s gave no result: %w", r.etcdRecipes, err)
	}
	meter.End()
	kernelMicros := float64(workers.Since().Microseconds()) / float64(report.Done)

	res := meter.Result(name, &report)
	if res.ServerMicros == 0 {
		return fmt.Errorf("cannot measure the servers' CPU time: %s", res.Note)
	}
	// The kernel's workers do part of a write, and most of an asynchronous one, so the target of
	// writes applies to the sum. A container does not show them.
	cpu := metric{name, "server CPU", "µs", l.cpu}
	if l.writes && len(workers) > 0 {
		r.record(metric{name, "CPU with the kernel's workers", "µs", l.cpu}, res.ServerMicros+kernelMicros)
		cpu.target = 0
	}
	r.record(cpu, res.ServerMicros)
	r.record(metric{name, "wake-ups", "an operation", 0}, res.ServerWakeUps)
	r.record(metric{name, "p50", "ms", l.latency}, bench.Millis(p50))
	return nil
}
