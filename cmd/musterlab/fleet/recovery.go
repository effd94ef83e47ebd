package fleet

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/testutil/cgroup"
	"github.com/musterhq/muster/internal/testutil/speed"
)

const (
	recoveryRate = 2    // changes per second
	recoveryLoad = 0.75 // the share of their CPU limit that undisturbed members use
	// maxUnwell is the share of the hosts that may be stale or unregistered in a recovered fleet.
	maxUnwell = 0.02
	// maxTimerDelay is how late the generators may be. Later ones would spare the members.
	maxTimerDelay = 250 * time.Millisecond
)

// A recovery is the part that disturbs members with little spare CPU time.
type recovery struct {
	*fleet
	limit float64 // in cores
}

// A trigger is a disturbance. The fleet should be well within the goal after its end.
type trigger struct {
	phase, title string
	length, goal time.Duration
	run          func(context.Context) error
}

func runRecovery(ctx context.Context, o *options) error {
	f, err := newFleet(o, "recovery")
	if err != nil {
		return err
	}
	defer f.close()
	if f.group, err = cgroup.New("cpu"); err != nil {
		return err
	}
	f.onClose(func() { _ = f.group.Remove() })

	r, column := &recovery{fleet: f}, fmt.Sprint(o.lightClients, " hosts")
	o.report.beginTable(fmt.Sprintf("Recovery of members that use %.0f %% of their CPU limit", 100*recoveryLoad))
	if !o.report.run(ctx, column, "start", func() error { return r.start(ctx) }) {
		return nil
	}
	for _, t := range []trigger{
		{"freeze", "all members frozen", freezeTime, 30 * time.Second, f.freeze},
		{"halve", "limit halved", shortageTime, 30 * time.Second, r.halveLimit},
		{"leader", "leader killed", 0, 30 * time.Second, r.stopLeader},
		{"members", "all members restarted", 0, time.Minute, r.restartAll},
	} {
		for run := 0; run < o.runs && o.wants(t.phase); run++ {
			o.report.run(ctx, column, t.phase, func() error { return r.disturb(ctx, t) })
		}
	}
	return nil
}

// start starts the fleet, and derives the members' limit from what they use.
func (r *recovery) start(ctx context.Context) error {
	if err := r.startEnrolling(ctx, r.lightClients); err != nil {
		return err
	}
	if err := r.addExternal(ctx, slots(commonService, serviceSize)); err != nil {
		return err
	}
	if err := r.addLight(ctx, r.lightClients, r.atOnce); err != nil {
		return err
	}
	if err := errors.Join(r.settle(ctx), sleep(ctx, r.quietTime)); err != nil {
		return err
	}

	calm, err := r.churn(ctx, r.churnTime, r.plan(recoveryRate, r.churnTime), nil)
	if err != nil {
		return err
	}
	r.limit = calm.serverCores() / recoveryLoad
	r.report.describe(calm.window)
	r.report.add(plain("members' limit", r.limit, "cores"))
	return nil
}

// disturb runs a trigger during the workload, and fails unless the fleet recovers without a loss.
func (r *recovery) disturb(ctx context.Context, t trigger) error {
	if err := errors.Join(r.members.revive(ctx), r.settle(ctx)); err != nil {
		return err
	}

	var result *run
	var took time.Duration
	watched := speed.Limit(t.goal) + 5*time.Second
	err := r.withLeases(ctx, t.title, 0, func() (_ *window, err error) {
		result, err = r.churn(ctx, t.length+watched, r.plan(recoveryRate, t.length+watched), func() (err error) {
			// The driver's own reads, before and afterwards, must not use up the limit.
			defer func() { err = errors.Join(err, r.group.LimitCPU(float64(runtime.NumCPU()))) }()
			if err = errors.Join(r.group.LimitCPU(r.limit), t.run(ctx)); err == nil {
				took, err = r.watchHosts(ctx, watched)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
		return result.window, nil
	})
	if err != nil {
		return err
	}

	r.report.add(plain(t.title+": time until 98 % of the hosts are well", took.Seconds(), "s").atMost(t.goal.Seconds()))
	r.reportLatency(t.title+": change", result, ordinary, 0)
	switch {
	case result.late > maxTimerDelay:
		return fmt.Errorf("the generators were %v late: use an idle machine", result.late)
	case r.report.value(t.title+leasesLost, r.report.column) > 0:
		return errors.New("hosts have lost their leases")
	case result.light.Incomplete[ordinary] > 0:
		return errors.New("healthy instances have lost their traffic")
	}
	return speed.Check(took, t.goal)
}

// watchHosts watches the fleet for the given time, and returns from when on nearly all hosts were well.
func (r *recovery) watchHosts(ctx context.Context, length time.Duration) (recovered time.Duration, _ error) {
	var counts []int
	for began := time.Now(); time.Since(began) < length; {
		unwell, err := r.countOnShards(ctx, "Unwell")
		if err := errors.Join(err, sleep(ctx, time.Second)); err != nil {
			return 0, err
		}
		if float64(unwell) > maxUnwell*float64(r.hosts) {
			recovered = time.Since(began)
		}
		counts = append(counts, unwell)
	}
	r.report.note("stale or unregistered hosts, each second: %v", counts)
	return recovered, nil
}

const shortageTime = 30 * time.Second

func (r *recovery) halveLimit(ctx context.Context) error {
	return errors.Join(r.group.LimitCPU(r.limit/2), sleep(ctx, shortageTime), r.group.LimitCPU(r.limit))
}

func (r *recovery) stopLeader(ctx context.Context) error {
	leader, err := r.members.leader(ctx)
	if err != nil {
		return err
	}
	return r.members.stop(ctx, leader, syscall.SIGKILL)
}

func (r *recovery) restartAll(ctx context.Context) error {
	list := r.members.list
	err := each(ctx, list, len(list), func(m *member) error { return r.members.stop(ctx, m, syscall.SIGKILL) })
	for _, m := range list {
		err = errors.Join(err, m.start())
	}
	return err
}
