package registrar

import (
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/registry"
)

const (
	reportsSuffix = ".checks" // appended to the lease file's name
	// reportGap is the minimum time between writes that only extend deadlines.
	reportGap = time.Second
	// reportRetry is the time between attempts to write the file after a failure.
	reportRetry = 5 * time.Second
)

// savedCheck is a check's saved state. Times are Unix milliseconds. A probed check has only Status,
// History and Host.
type savedCheck struct {
	Status   string `json:"status"`
	Served   bool   `json:"served,omitempty"`
	Decided  bool   `json:"decided,omitempty"`
	Output   string `json:"output,omitempty"`
	At       int64  `json:"at,omitempty"`
	Since    int64  `json:"since"`
	Deadline int64  `json:"deadline"`
	History  string `json:"history,omitempty"`
	// Host is the fingerprint of the host on which the check ran; see hostFingerprint.
	Host string `json:"host,omitempty"`
}

func toSaved(s probe.State, host string) savedCheck {
	if s.Deadline.IsZero() {
		return savedCheck{Status: s.Status.String(), History: s.History, Host: host}
	}
	c := savedCheck{
		Status: s.Status.String(), Served: s.Served, Decided: s.Decided, Output: probe.Clip(s.Output, maxReport),
		Since: s.Since.UnixMilli(), Deadline: s.Deadline.UnixMilli(), History: s.History, Host: host,
	}
	if !s.At.IsZero() {
		c.At = s.At.UnixMilli()
	}
	return c
}

func (c savedCheck) state() probe.State {
	s := probe.State{
		Status: registry.StatusCritical, Served: c.Served, Decided: c.Decided, Output: c.Output,
		Since: time.UnixMilli(c.Since), History: c.History,
	}
	if c.Deadline != 0 {
		s.Deadline = time.UnixMilli(c.Deadline)
	}
	for _, status := range []registry.Status{registry.StatusPassing, registry.StatusWarning, registry.StatusUnknown} {
		if c.Status == status.String() {
			s.Status = status
		}
	}
	if c.At != 0 {
		s.Last, s.At = s.Status, time.UnixMilli(c.At)
	}
	return s
}

// A reportFile preserves check states across restarts; see Registrar.checksToSave.
type reportFile struct {
	table  statefile.Table[savedCheck]
	host   string
	opened time.Time
	states func() map[probe.Key]probe.State
	// changed is called when writes start or stop failing.
	changed func()

	// unclaimed holds the checks that were loaded from the file but that no source has defined yet.
	// Lock order: the probe runner's lock is taken before this one.
	unclaimed struct {
		sync.Mutex
		checks map[string]savedCheck
	}

	mu struct { // mu is held while the file is written.
		sync.Mutex
		saved   map[string]savedCheck
		savedAt time.Time
		timer   *time.Timer // set while a write is scheduled
		closed  bool
	}
}

// openReportFile loads the saved checks. It drops healthy reports and histories that were saved
// before a reboot or on another host, because they describe another process of the service.
func openReportFile(lease *leaseFile, log *slog.Logger, states func() map[probe.Key]probe.State, changed func()) *reportFile {
	f := &reportFile{host: lease.host, opened: time.Now(), states: states, changed: changed}
	if lease.Path != "" {
		f.table = statefile.Table[savedCheck]{Field: "checks", File: statefile.File{
			Path: lease.Path + reportsSuffix, Loss: "the status of ttl checks may be missing until it is next reported", Log: log,
			RemoveOutdated: true, // an outdated file could restore a failed check as passing
		}}
	}
	f.mu.saved = f.table.Load()
	f.unclaimed.checks = maps.Clone(f.mu.saved)
	maps.DeleteFunc(f.unclaimed.checks, func(_ string, c savedCheck) bool { return c.Host != f.host && c.state().Status.Serving() })
	for key, c := range f.unclaimed.checks {
		if c.Host != f.host {
			c.History = ""
			f.unclaimed.checks[key] = c
		}
	}
	return f
}

// resume returns the state that a check had in the previous process. It returns each state only
// once.
func (f *reportFile) resume(key probe.Key) (probe.State, bool) {
	f.unclaimed.Lock()
	defer f.unclaimed.Unlock()
	c, ok := f.unclaimed.checks[key.String()]
	delete(f.unclaimed.checks, key.String())
	return c.state(), ok && time.Since(f.opened) < sourceGrace
}

// snapshot returns the checks to save.
func (f *reportFile) snapshot() map[string]savedCheck {
	checks := map[string]savedCheck{}
	if time.Since(f.opened) < sourceGrace {
		f.unclaimed.Lock()
		maps.Copy(checks, f.unclaimed.checks)
		f.unclaimed.Unlock()
	}
	for key, s := range f.states() {
		checks[key.String()] = toSaved(s, f.host)
	}
	return checks
}

// save writes the file if it is out of date. If less than reportGap has passed since the last
// write, it postpones the write, unless urgent is set.
func (f *reportFile) save(urgent bool) {
	if f.table.Path == "" {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if wait := reportGap - time.Since(f.mu.savedAt); !urgent && wait > 0 {
		f.scheduleLocked(wait)
		return
	}
	if !f.mu.closed {
		f.writeLocked(f.snapshot())
	}
}

func (f *reportFile) scheduleLocked(wait time.Duration) {
	if f.mu.timer != nil || f.mu.closed {
		return
	}
	f.mu.timer = time.AfterFunc(wait, func() {
		f.mu.Lock()
		f.mu.timer = nil
		f.mu.Unlock()
		f.save(true)
	})
}

func (f *reportFile) writeLocked(checks map[string]savedCheck) {
	failedBefore := f.table.Err() != nil
	if !failedBefore && maps.Equal(checks, f.mu.saved) {
		return
	}
	var err error
	if len(checks) > 0 {
		err = f.table.Save(checks)
	} else {
		err = f.table.Remove()
	}
	f.mu.saved, f.mu.savedAt = checks, time.Now()
	if (err != nil) != failedBefore {
		f.changed()
	}
	if err != nil {
		f.scheduleLocked(reportRetry)
	}
}

// close writes the file for the last time. It leaves out the ttl checks if keep is false.
func (f *reportFile) close(keep bool) {
	if f.table.Path == "" {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.closed = true
	if f.mu.timer != nil {
		f.mu.timer.Stop()
	}
	checks := f.snapshot()
	if !keep {
		maps.DeleteFunc(checks, func(_ string, c savedCheck) bool { return c.Deadline != 0 })
	}
	f.writeLocked(checks)
}
