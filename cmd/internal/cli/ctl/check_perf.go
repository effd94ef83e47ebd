package ctl

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/sdk"
)

// A perfLoad is the workload of "check perf".
type perfLoad struct {
	perSecond, writers int
	time               time.Duration
}

// The thresholds for passing, which are the same as in etcdctl.
const (
	minRateFraction = 0.9
	maxLatency      = 500 * time.Millisecond
	maxStddev       = 0.1 // seconds
)

func checkPerfCommand(g *globals) *cobra.Command {
	c := &check{}
	return c.command(g, "perf", "Check whether the cluster sustains a write rate",
		`Write at a constant rate for one minute, and report the throughput and latency. --load selects the
writes per second: 150 (small), 1,000 (medium), 8,000 (large) or 15,000 (xLarge). The exit code is 1
if the cluster does not keep up.`,
		func(ctx context.Context, v *invocation, client *sdk.Client) error {
			l, err := selectLoad(c, [4]perfLoad{{150, 50, time.Minute}, {1000, 200, time.Minute}, {8000, 500, time.Minute}, {15000, 1000, time.Minute}})
			if err != nil {
				return err
			}
			return c.perf(ctx, v, client, l)
		})
}

func (c *check) perf(ctx context.Context, v *invocation, client *sdk.Client, l perfLoad) error {
	interruptible, stop := v.interruptible(ctx)
	defer stop()
	working, cancel := context.WithTimeout(interruptible, l.time)
	defer cancel()
	t := (&writeLoad{
		client: client, prefix: c.prefix, keySize: 256, value: make([]byte, 1024), writers: l.writers, timeout: v.g.commandTimeout,
		perSecond: l.perSecond, progress: v.err,
		progressText: func(done int) string { return fmt.Sprintf("%d of %v", done/l.perSecond, l.time) },
	}).run(working)
	if err := c.cleanUp(ctx, v, client); err != nil {
		return err
	}
	if interruptible.Err() != nil {
		return context.Cause(interruptible)
	}
	ok := t.printErrors(v.out)
	verdict := func(pass bool, good, bad string, value any) {
		if pass {
			fmt.Fprintf(v.out, "PASS: "+good+"\n", value)
		} else {
			fmt.Fprintf(v.out, bad+"\n", value)
			ok = false
		}
	}
	verdict(t.rate() > minRateFraction*float64(l.perSecond), "Throughput is %d writes/s", "FAIL: Throughput too low: %d writes/s", int(t.rate())+1)
	verdict(t.slowest <= maxLatency, "Slowest request took %fs", "Slowest request took too long: %fs", t.slowest.Seconds())
	verdict(t.stddev() <= maxStddev, "Stddev is %fs", "Stddev too high: %fs", t.stddev())
	if !ok {
		fmt.Fprintln(v.out, "FAIL")
		return reported{fmt.Errorf("the cluster cannot sustain the load %q", c.load), exitError}
	}
	_, err := fmt.Fprintln(v.out, "PASS")
	return err
}
