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

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/fairshare"
)

// DefaultParallel is how many probes run at the same time unless told otherwise.
const DefaultParallel = 64

// firstWithin bounds the wait for a check's first probe.
const firstWithin = time.Second

// Errors of Runner.Report.
var (
	ErrNoCheck = errors.New("no such check")
	ErrNotTTL  = errors.New("only a ttl check can be told its status")
	ErrClosed  = errors.New("probe runner is closed")
)

// Key names a check of an instance.
type Key struct {
	Instance discovery.Ref
	Check    string
}

func (k Key) String() string { return k.Instance.String() + "/" + k.Check }

// State is how a check stands.
type State struct {
	Status discovery.Status
	// Served tells that a result was good at least once: the first pass has been.
	Served bool
	// Decided tells that Status is more than the assumption it began with: a result was good, or Fall were bad.
	Decided bool
	// Output is the last result's.
	Output string
	// Last is the last result before thresholds, StatusUnknown if there is none yet; At is when it came.
	Last discovery.Status
	At   time.Time
	// Since is when Status was entered.
	Since time.Time
	// Deadline is when a ttl check fails unless it gets a report. It is zero for other kinds.
	Deadline time.Time
}

// Config configures a Runner; the zero Config works.
type Config struct {
	Logger *slog.Logger
	// Parallel bounds the probes running at the same time. Confined checks have as many slots of their own, so they can't starve the others.
	Parallel int
	// Owner, if set, returns the user who registered a check. A user who holds less than an equal
	// share of the slots never waits for another user's probes.
	Owner func(Key) string
	// OnChange is called when a check's status changes, when it gets Decided, and until its first good result also when
	// it has another Output: somebody is waiting to hear why.
	OnChange func(Key, State)
	// Probe replaces the network.
	Probe func(context.Context, discovery.Check) Result
	// Random gives numbers in [0,1) for the jitter; math/rand if nil. It must be safe for concurrent use.
	Random func() float64
	// Resume, if set, is called when a check starts, and may return its state from an earlier process.
	// A ttl check continues from that state; any check that was failing ignores its initial status.
	// Resume must not call the Runner.
	Resume func(Key) (State, bool)
}

// Runner runs checks. See the package comment.
type Runner struct {
	began time.Time
	cfg   Config
	slots map[bool]*fairshare.Gate // by Check.Confined
	ctx   context.Context          //nolint:containedctx // the owner's root, ended by Close
	stop  context.CancelFunc
	setMu sync.Mutex // serializes Set and Close; taken before mu

	mu struct { // guards the fields below and each running's state
		sync.Mutex
		checks map[Key]*running
		closed bool
	}
}

// running is one check and its goroutine.
type running struct {
	key     Key
	check   discovery.Check
	cancel  context.CancelFunc
	done    chan struct{}
	reports chan Result
	taken   chan struct{} // answers each report once State shows it

	tracker *Tracker
	damper  damper
	state   State // guarded by Runner.mu
}

// Open starts a runner without checks.
func Open(ctx context.Context, cfg Config) (*Runner, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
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
	r.mu.checks = map[Key]*running{}
	return r, nil
}

// Close stops all checks and waits for them. It may be called again.
func (r *Runner) Close() error {
	r.setMu.Lock()
	defer r.setMu.Unlock()
	r.mu.Lock()
	r.mu.closed = true
	all := r.mu.checks
	r.mu.checks = map[Key]*running{}
	r.mu.Unlock()
	r.stop()
	for _, c := range all {
		<-c.done
	}
	return nil
}

// Set makes the given checks the ones that run: those that are the same go on with their state, changed ones start
// anew, others stop. A changed ttl check keeps its last report, and a changed check that was failing
// ignores its initial status. Nothing changes if one is invalid. Checks are normalized first.
//
//nolint:contextcheck,nolintlint // checks end with the Runner, not with the call
func (r *Runner) Set(checks map[Key]discovery.Check) error {
	want := make(map[Key]discovery.Check, len(checks))
	for k, c := range checks {
		c.ID = k.Check
		c.Normalize()
		if err := c.Validate(); err != nil {
			return fmt.Errorf("check %s: %w", k, err)
		}
		want[k] = c
	}
	r.setMu.Lock()
	defer r.setMu.Unlock()
	var stopped []*running
	r.mu.Lock()
	if r.mu.closed {
		r.mu.Unlock()
		return ErrClosed
	}
	for k, c := range r.mu.checks {
		if !reflect.DeepEqual(want[k], c.check) {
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
			r.mu.checks[old.key] = r.start(old.key, c, old.handOver(c))
		}
	}
	for k, c := range want {
		if r.mu.checks[k] == nil {
			r.mu.checks[k] = r.start(k, c, r.resume(k))
		}
	}
	return nil
}

// resume returns a check's state in an earlier process, or the zero State.
func (r *Runner) resume(k Key) State {
	if r.cfg.Resume != nil {
		if s, ok := r.cfg.Resume(k); ok {
			return s
		}
	}
	return State{}
}

// handOver returns the state that a stopped check leaves to its next version, or the zero State.
func (run *running) handOver(next discovery.Check) State {
	s := run.state
	if s.At.IsZero() && s.Status == cmp.Or(run.check.Initial, discovery.StatusCritical) {
		return State{} // nothing is known beyond the old initial status
	}
	if !s.Deadline.IsZero() {
		s.Deadline = s.Deadline.Add(max(0, next.TTL-run.check.TTL))
	}
	return s
}

// start runs a check. earlier is the state of its predecessor, or the zero State.
func (r *Runner) start(k Key, c discovery.Check, earlier State) *running {
	ctx, cancel := context.WithCancel(r.ctx)
	run := &running{key: k, check: c, cancel: cancel, done: make(chan struct{}), reports: make(chan Result), tracker: NewTracker(c.Rise, c.Fall)}
	run.taken, run.damper.hold = make(chan struct{}), c.Damp
	if c.Initial.Serving() && earlier.Status != discovery.StatusCritical {
		run.tracker.status = c.Initial
	}
	run.state = State{Status: run.tracker.Status(), Since: time.Now()}
	if c.Kind == discovery.CheckTTL {
		run.initTTL(earlier)
	}
	go func() {
		defer close(run.done)
		defer cancel()
		if c.Kind == discovery.CheckTTL {
			r.listen(ctx, run)
		} else {
			r.poll(ctx, run)
		}
	}()
	return run
}

// poll probes at the check's interval.
func (r *Runner) poll(ctx context.Context, run *running) {
	c := run.check
	// First soon, so that a service gets registered soon; then at a random phase of the interval.
	wait := time.Duration(r.cfg.Random() * float64(min(c.Interval, firstWithin)))
	phase := time.Duration(r.cfg.Random() * float64(c.Interval))
	next := time.Now().Add(wait)
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		owner := r.cfg.Owner(run.key)
		if r.slots[c.Confined].Enter(ctx, owner) != nil {
			return
		}
		pctx, cancel := context.WithTimeout(ctx, c.Timeout)
		res := r.cfg.Probe(fairshare.WithUser(pctx, func(context.Context) string { return owner }), c)
		cancel()
		r.slots[c.Confined].Leave(owner)
		if ctx.Err() != nil {
			return // stopped meanwhile: what failed is the stop, not the service
		}
		r.observe(run, res)
		if phase > 0 {
			next, phase = r.align(next, phase, c.Interval), 0
		} else {
			next = next.Add(c.Interval)
		}
		if now := time.Now(); next.Before(now) { // held up: don't catch up
			next = now
		}
		timer.Reset(time.Until(next))
	}
}

func (r *Runner) observe(run *running, res Result) {
	res.Output = Clip(res.Output, MaxOutput)
	now := time.Now()
	r.mu.Lock()
	s := &run.state
	status := s.Status
	if !res.Undecided {
		run.tracker.Observe(res.Status)
		if status = run.tracker.Status(); run.damper.holds(status, now) {
			status, res.Output = discovery.StatusCritical, fmt.Sprintf("flapping: held until it has been healthy for %v", run.check.Damp)
		}
		s.Last, s.At = res.Status, now
	}
	if run.check.Kind == discovery.CheckTTL {
		s.Deadline = now.Add(run.check.TTL)
	}
	changed := status != s.Status
	news := !run.tracker.Served() && s.Output != res.Output
	s.Output, s.Served = res.Output, run.tracker.Served()
	decided := !s.Decided && (s.Served || run.tracker.Failing())
	s.Decided = s.Decided || decided
	if changed {
		s.Status, s.Since = status, now
	}
	state := *s
	r.mu.Unlock()
	if changed {
		r.cfg.Logger.Info("check changed", "check", run.key.String(), "status", state.Status.String(), "output", Clip(state.Output, discovery.MaxReason))
	}
	if r.cfg.OnChange != nil && (changed || decided || news) {
		r.cfg.OnChange(run.key, state)
	}
}

// Report tells a ttl check its status. State shows it when Report returns.
func (r *Runner) Report(k Key, s discovery.Status, output string) error {
	switch s {
	case discovery.StatusPassing, discovery.StatusWarning, discovery.StatusCritical:
	default:
		return fmt.Errorf("check %s: %w: status %v: report passing, warning or critical", k, discovery.ErrInvalid, s)
	}
	r.mu.Lock()
	run := r.mu.checks[k]
	r.mu.Unlock()
	if run == nil {
		return fmt.Errorf("check %s: %w", k, ErrNoCheck)
	}
	if run.check.Kind != discovery.CheckTTL {
		return fmt.Errorf("check %s is a %s check: %w", k, run.check.Kind, ErrNotTTL)
	}
	select {
	case run.reports <- Result{Status: s, Output: output}:
		<-run.taken
		return nil
	case <-run.done:
		r.awaitSet() // it may be starting the check's next version
		return r.Report(k, s, output)
	}
}

// awaitSet waits for a running Set or Close to return.
func (r *Runner) awaitSet() {
	r.setMu.Lock()
	defer r.setMu.Unlock()
}

// State returns how a check stands, and false if it isn't run.
func (r *Runner) State(k Key) (State, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	run := r.mu.checks[k]
	if run == nil {
		return State{}, false
	}
	return run.state, true
}

// States returns how all checks stand.
func (r *Runner) States() map[Key]State {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make(map[Key]State, len(r.mu.checks))
	for k, run := range r.mu.checks {
		out[k] = run.state
	}
	return out
}

// phases is how many moments of an interval the checks share. Waking an idle process costs more than a probe does.
const phases = 5

// align returns the shared moment that a random phase selects, within one interval after the first probe.
func (r *Runner) align(first time.Time, phase, interval time.Duration) time.Time {
	step := interval / phases
	return r.began.Add(first.Sub(r.began).Truncate(step) + phase.Truncate(step) + step)
}
