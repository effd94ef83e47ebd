package bench

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/load/process"
)

// A Meter measures the CPU time and memory of the servers, and the CPU time of this process.
type Meter struct {
	pids        []int // empty if the servers are not local
	start, stop reading
	resident    int64 // resident memory at the start
	err         error
}

// A reading holds counters that only increase.
type reading struct {
	server, self time.Duration // CPU time
	user, kernel uint64        // the servers' CPU time in clock ticks
	woken        int64
}

// NewMeter returns a meter for the servers with the given process IDs.
func NewMeter(pids ...int) (*Meter, error) {
	for _, pid := range pids {
		if _, err := process.CPU(pid); err != nil {
			return nil, fmt.Errorf("--server-pid: %w", err)
		}
	}
	return &Meter{pids: pids}, nil
}

// meter finds the servers' processes. If a server is remote, only the generator is measured.
func (o *options) meter() (*Meter, error) {
	if len(o.serverPIDs) > 0 {
		return NewMeter(o.serverPIDs...)
	}

	m := &Meter{}
	for _, addr := range o.addrs {
		host, service, err := net.SplitHostPort(addr)
		if err != nil {
			return nil, err
		}
		port, err := strconv.Atoi(service)
		if err != nil || !isLocal(host) {
			return &Meter{}, nil
		}
		pid, err := process.Listener(port)
		if err != nil {
			// Either another user owns the process, or nothing listens and the dial will fail
			// later.
			return &Meter{}, nil
		}
		if !slices.Contains(m.pids, pid) {
			m.pids = append(m.pids, pid)
		}
	}
	return m, nil
}

// isLocal reports whether host is a loopback address or an address of this machine.
func isLocal(host string) bool {
	ip := net.ParseIP(host)
	if host == "localhost" || ip.IsLoopback() {
		return true
	}
	addrs, err := net.InterfaceAddrs()
	if err != nil || ip == nil {
		return false
	}
	return slices.ContainsFunc(addrs, func(a net.Addr) bool {
		n, ok := a.(*net.IPNet)
		return ok && n.IP.Equal(ip)
	})
}

func (m *Meter) read() (r reading) {
	for _, pid := range m.pids {
		cpu, cpuErr := process.CPU(pid)
		user, kernel, ticksErr := process.Ticks(pid)
		woken, wokenErr := process.WakeUps(pid)
		r.server, r.user, r.kernel, r.woken = r.server+cpu, r.user+user, r.kernel+kernel, r.woken+woken
		m.err = cmp.Or(wokenErr, ticksErr, cpuErr, m.err)
	}
	// This error can be ignored: if process.CPU fails here, it has also failed for the servers
	// above, and that error is recorded.
	r.self, _ = process.CPU(os.Getpid())
	return r
}

// Begin starts the measurement.
func (m *Meter) Begin() {
	for _, pid := range m.pids {
		_ = process.ResetPeak(pid) // on failure, the peak covers the whole process lifetime
	}
	m.resident = m.memory().Resident
	m.start = m.read()
}

// End ends the measurement.
func (m *Meter) End() { m.stop = m.read() }

// memory returns the total memory of the servers.
func (m *Meter) memory() (total process.Memory) {
	for _, pid := range m.pids {
		one, err := process.MemoryOf(pid)
		if err != nil {
			m.err = err
		}
		total.Resident += one.Resident
		total.Peak += one.Peak
	}
	return total
}

// Result combines a load's report with the measured costs.
func (m *Meter) Result(name string, r *h2load.Report) *Result {
	res := &Result{
		Load: name, Operations: r.Done, Failed: r.Failed(), Errors: r.Errors, FirstError: r.FirstError(),
		Seconds: r.Elapsed.Seconds(), PerSecond: r.PerSecond(), ReplyBytes: r.Bytes,
	}
	res.Latency.from(&r.Latency)
	m.costs(res)
	return res
}

// costs adds the per-operation costs of the servers and the generator to res.
func (m *Meter) costs(res *Result) {
	res.GeneratorMicros = perOperation(m.stop.self-m.start.self, res.Operations)
	if len(m.pids) == 0 {
		return
	}
	mem := m.memory()
	if m.err != nil {
		res.Note = "cannot measure the server: " + m.err.Error()
		return
	}
	res.ServerMicros = perOperation(m.stop.server-m.start.server, res.Operations)
	res.ServerWakeUps = float64(m.stop.woken-m.start.woken) / float64(max(res.Operations, 1))
	user, kernel := m.stop.user-m.start.user, m.stop.kernel-m.start.kernel
	res.KernelShare = float64(kernel) / float64(max(user+kernel, 1))
	res.ServerPIDs, res.ServerResident, res.ServerPeak, res.ServerAdded = m.pids, mem.Resident, mem.Peak, mem.Peak-m.resident
}

func perOperation(d time.Duration, n uint64) float64 {
	return float64(d) / float64(time.Microsecond) / float64(max(n, 1))
}

// Progress maintains a status line on a terminal.
type Progress struct {
	w     io.Writer // nil if the output is not a terminal
	name  string
	goal  string // the total, or else the duration
	start time.Time
}

// NewProgress returns the status line of a load of total operations. If total is 0, the load lasts
// for the duration d.
func NewProgress(w io.Writer, name string, total int, d time.Duration) *Progress {
	p := &Progress{name: name, goal: d.String(), start: time.Now()}
	if total > 0 {
		p.goal = strconv.Itoa(total)
	}
	if terminal.Is(w) {
		p.w = w
	}
	return p
}

// Show updates the line with the number of operations that are done.
func (p *Progress) Show(done int64) {
	if p.w == nil {
		return
	}
	took := time.Since(p.start)
	fmt.Fprintf(p.w, "\r%s: %d of %s, %v, %.0f/s \x1b[K",
		p.name, done, p.goal, took.Round(time.Second), float64(done)/took.Seconds())
}

// Clear erases the line.
func (p *Progress) Clear() {
	if p.w != nil {
		fmt.Fprint(p.w, "\r\x1b[K")
	}
}
