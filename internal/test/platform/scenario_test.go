//go:build linux

package platform

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
)

// An event injects a fault, checks the registry's readers while the fault lasts, and then repairs
// the fault.
type event struct {
	name string
	run  func(*world)
	// long means that the event takes too much time or CPU to be part of the short test run.
	long bool
	// slow means that the event waits 15 s or more for a timer. The short test run distributes slow
	// events among its scenarios.
	slow bool
	// nests means that the event may also run while another event is in progress. See
	// world.meanwhile.
	nests bool
	// upgrade means that the event needs a scenario whose processes started on the previous
	// release.
	upgrade bool
	// lifetime, if set, makes a scenario that begins with this event an enrolled one, whose
	// certificates last that long.
	lifetime time.Duration
	// enrolled and manual mean that the event needs, or cannot run in, an enrolled scenario.
	enrolled, manual bool
}

// first reports whether the event determines how the processes start, and so must come first.
func (e event) first() bool { return e.upgrade || e.lifetime > 0 }

// fits reports whether the event may follow others in an enrolled scenario, or in a manual one.
func (e event) fits(enrolled bool) bool {
	return !e.first() && (enrolled && !e.manual || !enrolled && !e.enrolled)
}

func allEvents() []event {
	return slices.Concat(clusterEvents(), hostEvents(), accessEvents(), dataEvents(), clientEvents(), linkEvents(), lossEvents(), enrollmentEvents())
}

func eventsWhere(keep func(event) bool) []event {
	return slices.DeleteFunc(allEvents(), func(e event) bool { return !keep(e) })
}

func eventsNamed(names ...string) ([]event, error) {
	var plan []event
	for i, name := range names {
		found := eventsWhere(func(e event) bool { return e.name == name })
		if len(found) == 0 {
			return nil, fmt.Errorf("unknown event %q: choose from %s", name, eventNames(allEvents()))
		}
		if found[0].upgrade && (i > 0 || *previousFlag == "") {
			return nil, fmt.Errorf("the event %s must come first, and needs -previous", name)
		}
		plan = append(plan, found[0])
		if e := found[0]; !e.fits(plan[0].lifetime > 0) && (i > 0 || !e.first()) {
			return nil, fmt.Errorf("the event %s cannot run here: only the first event may be enroll or enroll-short, which some events need and others exclude", name)
		}
	}
	return plan, nil
}

func eventNames(events []event) string {
	var names []string
	for _, e := range events {
		names = append(names, e.name)
	}
	return strings.Join(names, ",")
}

func shuffled(seed uint64, events []event) []event {
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
	return events
}

// shortRun distributes all events that are not marked long over a few scenarios with fixed seeds.
// One more scenario is enrolled.
func shortRun() []scenario {
	scenarios := []scenario{{seed: 1}, {seed: 2}, {seed: 3}, {seed: 4}, {seed: 5}}
	slow := eventsWhere(func(e event) bool { return e.slow })
	quick := eventsWhere(func(e event) bool { return !e.slow && !e.long && e.fits(false) })
	for i, e := range append(slow, shuffled(1, quick)...) {
		s := &scenarios[i%len(scenarios)]
		s.plan = append(s.plan, e)
	}
	for _, s := range scenarios {
		shuffled(s.seed, s.plan)
	}
	return append(scenarios, scenario{seed: 6, plan: eventsWhere(func(e event) bool { return !e.long && !e.fits(false) })})
}

// randomPlan returns the events that a long run applies for the given seed. For every third seed,
// the first event is an upgrade. Another third of the seeds are enrolled.
func randomPlan(seed uint64) []event {
	if seed%3 == 1 {
		start := shuffled(seed, eventsWhere(func(e event) bool { return e.lifetime > 0 }))[:1]
		own := shuffled(seed, eventsWhere(func(e event) bool { return e.enrolled }))[:3]
		common := shuffled(seed, eventsWhere(func(e event) bool { return e.fits(true) && e.fits(false) }))[:8]
		return slices.Concat(start, shuffled(seed, slices.Concat(own, common)))
	}
	plan := shuffled(seed, eventsWhere(func(e event) bool { return e.fits(false) }))[:12]
	if seed%3 == 0 && *previousFlag != "" {
		return append(eventsWhere(func(e event) bool { return e.upgrade }), plan...)
	}
	return plan
}

// A scenario is a sequence of events that runs on its own clusters and agents.
type scenario struct {
	seed uint64
	plan []event
	bug  simbug.Bug
	end  time.Time // if set, no event starts after this time
}

// enrolled reports whether the machines enroll with tokens. Otherwise the test issues certificates.
func (s scenario) enrolled() bool { return s.plan[0].lifetime > 0 }

// A failure ends a scenario.
type failure struct {
	message string
	// violation is true if the product violated a guarantee, and false if a test step failed.
	violation bool

	seed    uint64
	event   string
	applied []event
	journal []string
	dir     string
}

func (f *failure) Error() string {
	return fmt.Sprintf("seed %d failed in %s: %s\n\nsteps:\n  %s\n\nlogs and data: %s\nreplay: make platform SEED=%d EVENTS=%s FOLLOW=%s",
		f.seed, f.event, f.message, strings.Join(f.journal, "\n  "), f.dir, f.seed, eventNames(f.applied), *followFlag)
}

func (s scenario) mustPass(t *testing.T) {
	began := time.Now()
	if f := s.run(t.Context()); f != nil {
		t.Error(f)
		return
	}
	t.Logf("seed %d passed in %v", s.seed, time.Since(began).Round(time.Second))
}

// run runs the scenario and returns nil if it passes. After a failure it keeps the logs and data.
func (s scenario) run(ctx context.Context) (f *failure) {
	dir, err := os.MkdirTemp("", "muster-platform-")
	if err != nil {
		return &failure{message: err.Error(), seed: s.seed, event: "setup"}
	}
	w := &world{scenario: s, dir: dir, rng: rand.New(rand.NewPCG(s.seed, 1))}
	w.ctx, w.cancel = context.WithCancelCause(ctx)
	current, applied := "setup", 1
	defer func() {
		r := recover()
		w.close()
		if err, ok := r.(error); r != nil && (!ok || !errors.As(err, &f)) {
			panic(r)
		}
		if f != nil {
			f.seed, f.event, f.applied, f.journal, f.dir = s.seed, current, s.plan[:applied], w.journal, dir
		} else if !*keepFlag {
			_ = os.RemoveAll(dir) // a leftover temporary directory does not fail the test
		}
	}()
	w.start()
	for i, e := range s.plan {
		if !s.end.IsZero() && time.Now().After(s.end) {
			break
		}
		current, applied = e.name, i+1
		began := time.Now()
		w.apply(e)
		if testing.Verbose() {
			fmt.Printf("seed %d, event %d of %d: %s, %v\n", s.seed, i+1, len(s.plan), e.name, time.Since(began).Round(time.Second))
		}
	}
	for _, p := range w.processes {
		if err := p.daemon.CheckTrace(); err != nil {
			w.violated("%v", err)
		}
	}
	return nil
}

// apply runs an event, and then checks that changes reach all readers again.
func (w *world) apply(e event) {
	w.logf("== %s", e.name)
	e.run(w)
	w.check()
	w.change()
	w.check()
}

// The method meanwhile applies another random event half of the time. An event calls it while its
// own fault is active.
func (w *world) meanwhile() {
	if w.rng.IntN(2) == 0 {
		e := pick(w, eventsWhere(func(e event) bool { return e.nests }))
		w.logf("meanwhile: %s", e.name)
		e.run(w)
		w.check()
	}
}

func pick[T any](w *world, from []T) T { return from[w.rng.IntN(len(from))] }

// logf adds a line to the scenario's journal, which is printed if the scenario fails.
func (w *world) logf(format string, args ...any) {
	w.journal = append(w.journal, time.Now().UTC().Format("15:04:05.0 ")+fmt.Sprintf(format, args...))
}

// violated ends the scenario and reports that the product violated a guarantee. Like world.must, it
// panics, so only the scenario's goroutine may call it. Other goroutines must cancel w.ctx with a
// failure as the cause.
func (w *world) violated(format string, args ...any) {
	panic(&failure{message: fmt.Sprintf(format, args...), violation: true})
}

// failed ends the scenario and reports that a test step failed.
func (w *world) failed(format string, args ...any) {
	panic(&failure{message: fmt.Sprintf(format, args...)})
}

// must ends the scenario if err is not nil, which means that a test step failed.
func (w *world) must(err error) {
	if err != nil {
		w.failed("%v", err)
	}
}

// pause sleeps for d. It ends the scenario if another goroutine has failed or a process has died.
func (w *world) pause(d time.Duration) {
	select {
	case <-time.After(d):
	case <-w.ctx.Done():
		if f, ok := errors.AsType[*failure](context.Cause(w.ctx)); ok {
			panic(f)
		}
		w.must(w.ctx.Err())
	}
	for _, p := range w.processes {
		if err := p.daemon.Crashed(); err != nil {
			w.violated("%v", err)
		}
	}
}

// poll calls try until it succeeds. If settleTime passes first, poll returns the last error of try.
func (w *world) poll(try func() error) error {
	// Long waits are polled less often, to save CPU time.
	for began := time.Now(); ; w.pause(pollInterval + min(time.Since(began)/8, 3*pollInterval)) {
		late := time.Since(began) > settleTime
		if err := try(); err == nil || late {
			return err
		}
	}
}

// retry repeats a step that may fail while a cluster elects a leader.
func (w *world) retry(what string, try func() error) {
	if err := w.poll(try); err != nil {
		w.must(fmt.Errorf("%s: %w", what, err))
	}
}

// expect fails the scenario unless the given guarantee holds within settleTime.
func (w *world) expect(promise string, holds func() error) {
	if err := w.poll(holds); err != nil {
		w.violated("not within %v: %s: %v", settleTime, promise, err)
	}
}
