package probe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/checkreason"
)

// DefaultParallel is the default number of concurrent probes.
const DefaultParallel = 64

// maxFirstDelay limits the delay before a check's first probe.
const maxFirstDelay = time.Second

// Errors of Runner.Report.
var (
	ErrNoCheck = errors.New("no such check")
	ErrNotTTL  = errors.New("only a ttl check accepts status reports")
	ErrClosed  = errors.New("probe runner is closed")
)

// Key names a check of an instance.
type Key struct {
	Instance registry.Ref
	Check    string
}

func (k Key) String() string { return k.Instance.String() + "/" + k.Check }

// State is the current state of a check.
type State struct {
	Status registry.Status
	// Served is set once the check has had a passing or warning result.
	Served bool
	// Decided is set once there are enough results to determine Status. That takes one good result,
	// or as many consecutive bad results as the check's Fall setting.
	Decided bool
	// Provisional is set while Status is critical only because of early detection. Such a failure
	// should affect nothing but traffic. It ends with the first good result, or is confirmed when
	// the scheduled probes have failed Fall times.
	Provisional bool
	// TimedOut is set from a probe's timeout until the next good result, or until the check has failed.
	// Like Provisional, it should affect nothing but traffic.
	TimedOut bool
	// Stuck is set while the check has been failing for longer than a slow start explains. That
	// takes ten scheduled probes in a row and two minutes, or three probes and ten seconds if the
	// application gives wrong answers such as HTTP's 404.
	Stuck bool
	// Refused is set if the last result is a failure because nothing listened at the check's
	// address.
	Refused bool
	// Unrecognized is set if the last result is a failure that may say nothing about the
	// application's health: HTTP's 401, 403 or 404, or an unknown gRPC service.
	Unrecognized bool
	// Drained is set from a result with [Result.Drained] until the target serves or the check fails.
	Drained bool
	// Answered is set while Status is critical, once the application or a script has reported a failure.
	// It then lasts until the check recovers, and OnChange is called when it is set.
	Answered bool
	// Output is the output of the last result.
	Output string
	// Last is the last raw result, or StatusUnknown if there is none yet. At is its time.
	Last registry.Status
	At   time.Time
	// Since is the time of the last change of Status. The confirmation of a provisional failure
	// counts as a change if the check has served.
	Since time.Time
	// Deadline is when a ttl check fails unless it gets a report. It is zero for other kinds.
	Deadline time.Time
	// History is an opaque record of recent failures and flapping, from which a check continues if
	// Config.Resume returns it. It is empty if there were none.
	History string
}

// Config configures a Runner; the zero Config works.
type Config struct {
	Logger *slog.Logger
	// Parallel limits the number of concurrent probes. Checks that are marked as confined have
	// their own limit of the same size, so that they cannot starve the other checks.
	Parallel int
	// Owner, if set, returns the user who registered a check. It is used to share the Parallel
	// limit fairly among users. Each user has an equal share of the limit, and a user who is below
	// that share never waits for another user's probes.
	Owner func(Key) string
	// OnChange is called when a check's status, State.Provisional, State.TimedOut or State.Drained
	// changes, or when State.Decided becomes true. Until the check's first good result, OnChange is
	// also called when State.Output, State.Stuck or State.Unrecognized changes. This lets users see
	// why an instance is still starting.
	OnChange func(Key, State)
	// OnOutput is called when the output of a check that is not passing changes, and OnChange is
	// not called. The same restrictions apply to it as to OnChange.
	OnOutput func(Key)
	// OnHistory is called when State.History changes, under the same restrictions as OnChange.
	OnHistory func(Key)
	// Probe, if set, replaces Prober.Probe.
	Probe func(context.Context, registry.Check) Result
	// Random returns numbers in [0,1) for jitter. The default is math/rand. It must be safe for
	// concurrent use.
	Random func() float64
	// Resume, if set, is called when a check starts, and may return the check's state from an
	// earlier process. A TTL check continues from that state. If the state was critical, a check of
	// any kind ignores Check.Initial. Every check continues from State.History. Resume must not call
	// the Runner.
	Resume func(Key) (State, bool)
	// NoEarlyDetection, if set, reports whether a check must probe only at its interval. See the
	// package documentation.
	NoEarlyDetection func(Key) bool
}

// A Runner schedules health checks and tracks their states.
type Runner struct {
	began time.Time
	cfg   Config
	slots map[bool]*fairshare.Gate // concurrency limits, keyed by Check.Confined
	ctx   context.Context          //nolint:containedctx // the owner's root, ended by Close
	stop  context.CancelFunc
	setMu sync.Mutex // serializes Set and Close; taken before mu

	listeners listeners

	mu struct { // guards the fields below and activeCheck.state
		sync.Mutex
		checks map[Key]*activeCheck
		closed bool
	}
}

// An activeCheck holds one running check and controls its goroutine.
type activeCheck struct {
	key     Key
	check   registry.Check
	cancel  context.CancelFunc
	done    chan struct{}
	reports chan Result
	applied chan struct{} // signalled after each report has been applied to the state
	recheck chan struct{} // see Runner.Recheck
	doubt   chan struct{} // see Runner.Doubt

	tracker *Tracker
	damper  damper
	pacer   pacer
	state   State // guarded by Runner.mu

	// backoff is the next gap between the extra probes of a critical check. It is 0 unless a
	// connection was refused since the check was last healthy.
	backoff time.Duration
	// refusals counts refused connections in a row, of scheduled and extra probes alike.
	refusals int
	// timedOut is set if a probe has timed out since the last good result, and that may move traffic.
	timedOut bool
	// unrecognized is State.Unrecognized for the last probe.
	unrecognized bool
	// failedAt is the time of the last failure that the Tracker got, possibly in an earlier process.
	failedAt time.Time

	failures, wrongAnswers streak
}

// Open starts a runner without checks.
func Open(ctx context.Context, cfg Config) (*Runner, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Parallel <= 0 {
		cfg.Parallel = DefaultParallel
	}
	if cfg.Probe == nil {
		cfg.Probe = new(Prober).Probe
	}
	if cfg.Owner == nil {
		cfg.Owner = func(Key) string { return "" }
	}
	if cfg.Random == nil {
		cfg.Random = rand.Float64
	}
	r := &Runner{began: time.Now(), cfg: cfg}
	r.slots = map[bool]*fairshare.Gate{false: fairshare.NewGate(cfg.Parallel), true: fairshare.NewGate(cfg.Parallel)}
	r.ctx, r.stop = context.WithCancel(context.WithoutCancel(ctx))
	r.mu.checks = map[Key]*activeCheck{}
	return r, nil
}

// Close stops all checks and waits for them. It may be called more than once.
func (r *Runner) Close() error {
	r.setMu.Lock()
	defer r.setMu.Unlock()
	r.mu.Lock()
	r.mu.closed = true
	all := r.mu.checks
	r.mu.checks = map[Key]*activeCheck{}
	r.mu.Unlock()
	r.stop()
	for _, c := range all {
		<-c.done
	}
	r.listeners.wg.Wait()
	return nil
}

// Set replaces the set of running checks. Unchanged checks keep their state, changed ones restart,
// and omitted ones stop. A changed check keeps its history and, if it is a ttl check, its last
// report. If it was failing, it ignores Check.Initial. Set normalizes the checks first, and changes
// nothing if any check is invalid.
//
//nolint:contextcheck,nolintlint // checks end with the Runner, not with the call
func (r *Runner) Set(checks map[Key]registry.Check) error {
	want := make(map[Key]registry.Check, len(checks))
	pacers := make(map[Key]pacer, len(checks))
	for k, c := range checks {
		c.ID = k.Check
		c.Normalize()
		if err := c.Validate(); err != nil {
			return fmt.Errorf("check %s: %w", k, err)
		}
		want[k] = c
		if r.cfg.NoEarlyDetection == nil || !r.cfg.NoEarlyDetection(k) {
			pacers[k] = newPacer(c)
		}
	}
	r.setMu.Lock()
	defer r.setMu.Unlock()
	var stopped []*activeCheck
	r.mu.Lock()
	if r.mu.closed {
		r.mu.Unlock()
		return ErrClosed
	}
	for k, c := range r.mu.checks {
		if !reflect.DeepEqual(want[k], c.check) || pacers[k] != c.pacer {
			stopped = append(stopped, c)
			c.cancel()
		}
	}
	r.mu.Unlock()
	for _, c := range stopped {
		<-c.done // its state is final now
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, old := range stopped {
		delete(r.mu.checks, old.key)
		if c, ok := want[old.key]; ok {
			r.mu.checks[old.key] = r.start(old.key, c, pacers[old.key], old.stateFor(c))
		}
	}
	for k, c := range want {
		if r.mu.checks[k] == nil {
			r.mu.checks[k] = r.start(k, c, pacers[k], r.resume(k))
		}
	}
	return nil
}

// resume returns the state that a check had in an earlier process, or the zero State if there is
// none.
func (r *Runner) resume(k Key) State {
	if r.cfg.Resume != nil {
		if s, ok := r.cfg.Resume(k); ok {
			return s
		}
	}
	return State{}
}

// stateFor returns the state to carry over when this stopped check is replaced by the given new
// definition. Its status is unknown if there is none to carry over.
func (run *activeCheck) stateFor(next registry.Check) State {
	s := run.state
	// In Consul, Initial applies only to a new check ID.
	if !next.Consul && s.At.IsZero() && s.Status == cmp.Or(run.check.Initial, registry.StatusCritical) {
		return State{History: s.History} // the check has had no result and still has its initial status
	}
	if !s.Deadline.IsZero() {
		s.Deadline = s.Deadline.Add(max(0, next.TTL-run.check.TTL))
	}
	return s
}

// start starts running a check. The last argument is the state to resume from, which comes from the
// check's previous definition or from an earlier process. It is the zero State if there is none.
func (r *Runner) start(k Key, c registry.Check, p pacer, earlier State) *activeCheck {
	ctx, cancel := context.WithCancel(r.ctx)
	run := &activeCheck{key: k, check: c, cancel: cancel, done: make(chan struct{}), reports: make(chan Result), tracker: NewTracker(c.Rise, c.Fall)}
	run.applied, run.damper.hold, run.pacer = make(chan struct{}), c.Damp, p
	run.recheck, run.doubt = make(chan struct{}, 1), make(chan struct{}, 1)
	run.tracker.consul, run.tracker.warnAfter = c.Consul, c.WarnAfter
	if c.Initial.Serving() && earlier.Status != registry.StatusCritical {
		run.tracker.status = c.Initial
	}
	if c.Consul && earlier.Status.Serving() && earlier.Deadline.IsZero() == (c.Kind != registry.CheckTTL) {
		run.tracker.status = earlier.Status
	}
	run.state = State{Status: run.tracker.Status(), Since: time.Now(), History: earlier.History}
	run.state.Drained = earlier.Drained && c.Kind == registry.CheckAlias
	run.restoreHistory(earlier.History, run.state.Since)
	if c.Kind == registry.CheckTTL {
		run.initTTL(earlier)
	}
	go func() {
		defer close(run.done)
		defer cancel()
		if c.Kind == registry.CheckTTL {
			r.listen(ctx, run)
		} else {
			r.poll(ctx, run)
		}
	}()
	return run
}

// observe updates a check's state with a result. The Tracker gets the result only if track is set.
func (r *Runner) observe(run *activeCheck, res Result, track, refused bool) {
	res.Output = Clip(res.Output, MaxOutput)
	now := time.Now()
	r.mu.Lock()
	s := &run.state
	status, wasProvisional, wasDrained := s.Status, s.Provisional, s.Drained
	hadAnswered := s.Answered
	if !res.Undecided {
		if track {
			run.tracker.Observe(res.Status)
			run.failures.extend(!res.Status.Serving(), now)
			if !res.Status.Serving() {
				run.failedAt = now
			}
		}
		status = run.tracker.Status()
		starting := !status.Serving() && !run.tracker.Served() && !run.tracker.Failing() // which is no fall
		if !starting && run.damper.suppress(status, now) {
			status, res.Output = registry.StatusCritical, fmt.Sprintf(
				"flapping: kept critical until the check has been healthy for %v", run.check.Damp,
			)
		}
		if s.Provisional = run.crashed() && (status.Serving() || starting); s.Provisional {
			status = registry.StatusCritical
		}
		s.Drained = res.Drained || wasDrained && !res.Status.Serving() && status.Serving()
		s.Answered = !status.Serving() && (s.Answered || (res.Answered && !res.Status.Serving()))
		s.Last, s.At, s.Refused = res.Status, now, refused && !res.Status.Serving()
	}
	if run.check.Kind == registry.CheckTTL {
		s.Deadline = now.Add(run.check.TTL)
	}
	changed := status != s.Status
	outputChanged := s.Output != res.Output
	s.Output, s.Served = res.Output, run.tracker.Served()
	decided := !s.Decided && (s.Served || s.Provisional || run.tracker.Failing())
	s.Decided = s.Decided || decided
	hadTimedOut := s.TimedOut
	s.TimedOut = run.timedOut && (status.Serving() || !s.Decided)
	wasStuck, wasUnrecognized := s.Stuck, s.Unrecognized
	s.Stuck, s.Unrecognized = run.stuck(now), run.unrecognized
	confirmed := wasProvisional && !s.Provisional && !changed
	if changed || confirmed && s.Served {
		s.Status, s.Since = status, now
	}
	earlier := s.History
	s.History = run.history(now)
	state := *s
	r.mu.Unlock()
	if changed {
		output := Clip(checkreason.Shorten(state.Output), registry.MaxReason)
		r.cfg.Logger.Info("check changed", "check", run.key.String(), "status", state.Status.String(), "output", output)
	}
	changed = changed || state.Drained != wasDrained || state.Answered != hadAnswered
	startChanged := !state.Served && (outputChanged || state.Stuck != wasStuck || state.Unrecognized != wasUnrecognized)
	if r.cfg.OnChange != nil && (changed || confirmed || decided || startChanged || state.TimedOut != hadTimedOut) {
		r.cfg.OnChange(run.key, state)
	} else if r.cfg.OnOutput != nil && outputChanged && state.Status != registry.StatusPassing {
		r.cfg.OnOutput(run.key)
	}
	if r.cfg.OnHistory != nil && state.History != earlier {
		r.cfg.OnHistory(run.key)
	}
}

// Report sets the status of a TTL check. When Report returns, [Runner.State] already shows the new
// status.
func (r *Runner) Report(k Key, s registry.Status, output string) error {
	switch s {
	case registry.StatusPassing, registry.StatusWarning, registry.StatusCritical:
	default:
		return fmt.Errorf("check %s: %w: status %v: report passing, warning or critical", k, registry.ErrInvalid, s)
	}
	r.mu.Lock()
	run := r.mu.checks[k]
	r.mu.Unlock()
	if run == nil {
		return fmt.Errorf("check %s: %w", k, ErrNoCheck)
	}
	if run.check.Kind != registry.CheckTTL {
		return fmt.Errorf("check %s is a %s check: %w", k, run.check.Kind, ErrNotTTL)
	}
	select {
	case run.reports <- Result{Status: s, Output: output, Answered: true}:
		<-run.applied
		return nil
	case <-run.done:
		r.awaitSet() // Set may be restarting the check with a new definition
		return r.Report(k, s, output)
	}
}

// Recheck asks for an extra probe of a container check, or of another probed check that is not
// healthy. It does not wait for the result.
func (r *Runner) Recheck(k Key) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if run := r.mu.checks[k]; run != nil {
		chanutil.Signal(run.recheck)
	}
}

// Doubt tells a check that its application may have crashed. The check probes at once if early
// detection applies to it. Doubt does not wait for the result.
func (r *Runner) Doubt(k Key) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if run := r.mu.checks[k]; run != nil {
		chanutil.Signal(run.doubt)
	}
}

// awaitSet waits for a running Set or Close to return.
func (r *Runner) awaitSet() {
	r.setMu.Lock()
	defer r.setMu.Unlock()
}

// State returns the state of a check and reports whether the check exists.
func (r *Runner) State(k Key) (State, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	run := r.mu.checks[k]
	if run == nil {
		return State{}, false
	}
	return run.state, true
}

// States returns the states of all checks.
func (r *Runner) States() map[Key]State {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make(map[Key]State, len(r.mu.checks))
	for k, run := range r.mu.checks {
		out[k] = run.state
	}
	return out
}
