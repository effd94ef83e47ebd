package fleet

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/procfs"

	"github.com/musterhq/muster/internal/load/process"
)

const (
	// A machine counts as saturated if its cores are busy for this share of the time.
	saturation = 0.9
	// maxLate is how late the 99th percentile of writes may begin.
	maxLate = 50 * time.Millisecond
)

// A window holds what was used during some time. CPU time is given in cores.
type window struct {
	length                     time.Duration
	servers                    []float64
	generators, agents, driver float64
	busy, cores                float64 // of the whole machine
	hostCores                  float64 // the number of cores that only the hosts use, or 0
	counters                   counters
	counted                    time.Duration // the time that the counters cover, a little more than length
	collections                int           // by the generators

	timed bool // whether latencies were measured
	late  time.Duration
}

// A reading holds the cumulative values from which a window is computed.
type reading struct {
	at, countedAt              time.Time
	servers                    []time.Duration
	generators, agents, driver time.Duration
	machine                    machineTimes
	counters                   counters
	collections                int
}

type machineTimes struct{ busy, total, cores float64 }

func machineTimesOf(stat procfs.Stat) machineTimes {
	t := stat.CPUTotal
	busy := t.User + t.Nice + t.System + t.IRQ + t.SoftIRQ + t.Steal
	return machineTimes{busy: busy, total: busy + t.Idle + t.Iowait, cores: float64(len(stat.CPU))}
}

// readTimes fills in the times, which cost nothing to read.
func (f *fleet) readTimes(r *reading) error {
	r.at = time.Now()
	for _, c := range f.servers {
		r.servers = append(r.servers, c.cpu())
	}
	for _, s := range f.shards {
		r.generators += s.cpu()
	}
	for _, a := range slices.Concat(f.real, f.probes) {
		r.agents += a.cpu()
	}
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return err
	}
	stat, err := proc.Stat()
	if err != nil {
		return err
	}
	r.machine = machineTimesOf(stat)
	r.driver, err = process.CPU(os.Getpid())
	return err
}

func (f *fleet) readCounters(ctx context.Context, r *reading) (err error) {
	r.countedAt = time.Now()
	if f.members != nil {
		if r.counters, err = f.members.totals(ctx); err != nil {
			return err
		}
	}
	r.collections, err = f.countOnShards(ctx, "Collections")
	return err
}

// measure returns what was used while do ran. CPU profiles cover the expected time.
func (f *fleet) measure(ctx context.Context, expected time.Duration, do func() error) (*window, error) {
	var before reading
	if err := f.readCounters(ctx, &before); err != nil {
		return nil, err
	}
	return f.measureFrom(ctx, before, expected, do)
}

// measureFrom is like measure if the counters have been read already.
func (f *fleet) measureFrom(ctx context.Context, before reading, expected time.Duration, do func() error) (*window, error) {
	var after reading
	defer f.profile(ctx, expected)()
	if err := f.readTimes(&before); err != nil {
		return nil, err
	}
	if err := do(); err != nil {
		return nil, err
	}
	if err := f.readTimes(&after); err != nil {
		return nil, err
	}
	if err := f.readCounters(ctx, &after); err != nil {
		return nil, err
	}
	w := between(before, after)
	if f.coresOfHosts != "" {
		w.hostCores = float64(1 + strings.Count(f.coresOfHosts, ","))
	}
	return w, nil
}

func between(before, after reading) *window {
	w := &window{length: after.at.Sub(before.at), cores: after.machine.cores, counters: after.counters.minus(before.counters), collections: after.collections - before.collections}
	w.counted = after.countedAt.Sub(before.countedAt)
	cores := func(before, after time.Duration) float64 { return (after - before).Seconds() / w.length.Seconds() }
	for i := range before.servers {
		w.servers = append(w.servers, cores(before.servers[i], after.servers[i]))
	}
	w.generators, w.agents, w.driver = cores(before.generators, after.generators), cores(before.agents, after.agents), cores(before.driver, after.driver)
	w.busy = w.cores * (after.machine.busy - before.machine.busy) / max(after.machine.total-before.machine.total, 0.01)
	return w
}

func (w *window) serverCores() (sum float64) {
	for _, cores := range w.servers {
		sum += cores
	}
	return sum
}

// disturbance returns why the window's times are too long, or "".
func (w *window) disturbance() string {
	var reasons []string
	if w.busy >= saturation*w.cores {
		reasons = append(reasons, "the machine was saturated")
	} else if w.hostCores > 0 && w.generators+w.agents >= saturation*w.hostCores {
		reasons = append(reasons, "the hosts' cores were saturated")
	}
	if w.late > maxLate {
		reasons = append(reasons, fmt.Sprintf("writes began %v late", w.late.Round(time.Millisecond)))
	}
	if w.timed && w.collections > 0 {
		reasons = append(reasons, fmt.Sprintf("the generators collected garbage %d times", w.collections))
	}
	return strings.Join(reasons, "; ")
}

func (w *window) String() string {
	var servers []string
	for _, cores := range w.servers {
		servers = append(servers, fmt.Sprintf("%.3f", cores))
	}
	other := max(0, w.busy-w.serverCores()-w.generators-w.agents-w.driver)
	return fmt.Sprintf("cores in %.0f s: servers %s, generators %.2f, real agents %.2f, driver %.2f, other %.2f; %.2f of %.0f busy",
		w.length.Seconds(), strings.Join(servers, " + "), w.generators, w.agents, w.driver, other, w.busy, w.cores)
}

// profile starts CPU profiles, if they are wanted. The returned function waits for them, and then
// saves heap profiles.
func (f *fleet) profile(ctx context.Context, length time.Duration) (finish func()) {
	if f.profiles == "" || f.members == nil {
		return func() {}
	}
	targets := slices.Clone(f.servers)
	if len(f.shards) > 0 {
		targets = append(targets, f.shards[len(f.shards)-1].child)
	}
	for _, a := range f.probes {
		if a.pprof != "" {
			targets = append(targets, a.child)
		}
	}
	prefix := filepath.Join(f.profiles, f.name+"-"+f.report.phaseSlug())
	save := func(kind, path string) {
		_ = each(ctx, targets, len(targets), func(c *child) error {
			b, err := fetch(ctx, f.http, http.MethodGet, c.pprof+"/debug/pprof/"+path, nil)
			if err == nil {
				err = os.WriteFile(fmt.Sprintf("%s-%s.%s", prefix, c.name, kind), b, 0o600)
			}
			if err != nil {
				f.report.note("no %s profile of %s: %v", kind, c.name, err)
			}
			return nil
		})
	}
	var wg sync.WaitGroup
	wg.Go(func() { save("cpu", fmt.Sprint("profile?seconds=", max(1, int(length.Seconds())))) })
	return func() { wg.Wait(); save("heap", "heap") }
}
