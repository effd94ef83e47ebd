package rollout

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/modeltest"
)

// worldOf returns a world with a reader for each word.
func worldOf(programs string) *world {
	w := newWorld(new(modeltest.History), make(map[string]int))
	for program := range strings.FieldsSeq(programs) {
		r := w.join(false)
		r.program, r.hidesExit = program, program == "go"
	}
	w.runReaders()
	return w
}

// publish runs the first publisher to its end, and returns the size of each stage. It calls onUse
// for each reader that applies the offer.
func (w *world) publish(onUse func(*modelReader)) (stages []int) {
	var used []*modelReader
	for i := 0; i < 500 && w.publishers[0] != nil; i++ {
		w.runPublisher(0)
		w.runPublisher(0)
		w.runReaders()

		before, o := len(used), w.view().Offer
		for _, r := range w.readers {
			if o != nil && r.revision == o.ID && !slices.Contains(used, r) {
				used = append(used, r)
				onUse(r)
			}
		}
		if len(used) > before {
			stages = append(stages, len(used)-before)
		}
	}
	return stages
}

func TestStagesFollowProgramsAndExits(t *testing.T) {
	for name, c := range map[string]struct {
		programs        string
		allow, replaced bool
		exiting         []int // these readers exit once they have the value
		stages, failure string
	}{
		"a late program":     {programs: "a a a a a a a a a a b b", stages: "[1 3 3 3 1 1]"},
		"no flag":            {programs: "a a", exiting: []int{0}, stages: "[1]", failure: "stopped"},
		"a Go reader":        {programs: "go go", allow: true, exiting: []int{0}, stages: "[1]", failure: "stopped"},
		"two exits":          {programs: "a a", allow: true, replaced: true, exiting: []int{0, 2}, stages: "[1 1 1 1]"},
		"exits after a stay": {programs: "a a a a b", allow: true, exiting: []int{1, 2, 3}, stages: "[1 2 1 1]"},
		"no reader stays": {
			programs: "a b", allow: true, exiting: []int{1}, stages: "[1 1]",
			failure: "a reader of b exited before it had used the value for a pause",
		},
		"a successor stays": {programs: "a", allow: true, replaced: true, exiting: []int{0}, stages: "[1 1]"},
		"successors exit": {
			programs: "a", allow: true, replaced: true, exiting: []int{0, 1, 2},
			stages: "[1 1 1]", failure: "3 readers",
		},
	} {
		w := worldOf(c.programs)
		p := w.startPublisher(0, "new")
		p.AllowExits = c.allow
		stages := w.publish(func(r *modelReader) {
			if slices.Contains(c.exiting, slices.Index(w.readers, r)) {
				w.exit(r)
				if c.replaced {
					next := w.join(false)
					next.program, next.hidesExit = r.program, false
				}
			}
		})

		stored := string(w.keys[modelKey].Value) == "new"
		if w.err != nil || fmt.Sprint(stages) != c.stages || stored != (c.failure == "") ||
			!strings.Contains(fmt.Sprint(p.err), c.failure) {
			t.Errorf("%s: got the stages %v and the errors %v, %v; want %+v", name, stages, p.err, w.err, c)
		}
	}
}

// Workers share a port, so its check fails only if nearly all have had a bad value for a pause.
func TestChecksSeeJoinersAndTheRolloutEnds(t *testing.T) {
	const pause = 20 * time.Second
	for name, c := range map[string]struct{ workers, every int }{
		"no exits": {0, 1}, "recycling": {1, 10}, "a reload": {4, 1000}, "reloads": {4, 40},
	} {
		for _, value := range []string{"good", "bad"} {
			w := worldOf("a a a a")
			p := w.startPublisher(0, value)
			p.setOptions(true, true, false)
			p.Pause = pause

			var failing []bool // by second
			w.verdict = func() (v Verdict) {
				recent := failing[max(0, len(failing)-20):]
				if len(slices.DeleteFunc(slices.Clone(recent), func(f bool) bool { return !f })) >= 12 {
					v.Veto = "critical"
				}
				return v
			}
			for second := 1; second < 400 && w.publishers[0] != nil; second++ {
				if second >= 35 && (second-35)%c.every == 0 {
					for range c.workers {
						w.recycle(0)
						w.readers[len(w.readers)-1].hidesExit = false
					}
				}
				w.runReaders()
				w.runPublisher(0)
				w.runPublisher(0)
				passes := func(r *modelReader) bool { return !r.dead && r.data != "bad" }
				failing = append(failing, !slices.ContainsFunc(w.readers, passes))
			}

			stored := string(w.keys[modelKey].Value) == value
			if w.publishers[0] != nil || w.err != nil || stored != (value == "good") || p.result.Used == 0 {
				t.Errorf("%s, %s: got stored = %v, %+v and the errors %v, %v",
					name, value, stored, p.result, p.err, w.err)
			}
		}
	}
}

func TestAnExitAfterThePauseIsNotEarly(t *testing.T) {
	w := worldOf("a")
	p := w.startPublisher(0, "new")
	p.AllowExits = true
	for o := w.view().Offer; o == nil || o.Admit == 0 || !o.Confirm; o = w.view().Offer {
		w.runReaders()
		w.runPublisher(0)
	}
	w.exit(w.readers[0])
	w.runToEnd()
	if p.err != nil || w.err != nil {
		t.Errorf("got the errors %v, %v; want none", p.err, w.err)
	}
}

func TestTheFirstStageHasOneSuccessor(t *testing.T) {
	w := worldOf("a b")
	w.startPublisher(0, "new").AllowExits = true
	w.runPublisher(0)
	w.runPublisher(0)
	w.recycle(0)
	w.recycle(0)
	w.readers[3].hidesExit = false
	w.runReaders()
	if stages := w.publish(func(*modelReader) {}); fmt.Sprint(stages) != "[1 1]" || w.err != nil {
		t.Errorf("got the stages %v and the error %v, want [1 1] and none", stages, w.err)
	}
}

func TestNoPauseIsSkipped(t *testing.T) {
	w := worldOf("a a a")
	p := w.startPublisher(0, "new")
	p.AllowExits, p.Pause = true, time.Minute
	w.publish(func(r *modelReader) {
		if r == w.readers[1] {
			w.exit(r)
		}
	})
	if got := w.readers[2].since.Sub(w.readers[1].since); got < p.Pause || p.err != nil {
		t.Errorf("the stage after an exit began after %v, and the error is %v; want a pause and none", got, p.err)
	}
}

func TestOnlyAnAbandonedOfferIsReplacedAndOnlyOnRequest(t *testing.T) {
	for _, c := range []struct {
		value   string
		replace bool
		age     time.Duration
		want    string
	}{
		{"other", false, time.Hour, "new"},
		{"other", true, time.Minute, "new"},
		{"other", true, time.Hour, "other"},
		{"first", true, time.Hour, "first"},
	} {
		w := worldOf("a a")
		w.startPublisher(0, "new")
		w.publish(func(*modelReader) { w.publishers[0] = nil })
		w.now = w.now.Add(c.age)

		p := w.startPublisher(0, c.value)
		p.ReplaceAbandoned = c.replace
		w.runToEnd()
		if got := w.readers[0].data; got != c.want || (p.err == nil) != (c.want == c.value) || w.err != nil {
			t.Errorf("%+v: the reader uses %s, and the errors are %v, %v", c, got, p.err, w.err)
		}
	}
}

func TestAnUndecidedVerdictVetoesOnlyAfterADelay(t *testing.T) {
	var p planner
	began, verdict := time.Unix(1, 0), Verdict{Veto: "suspect", Undecided: true}
	p.noteHealth(verdict, 5, began)
	p.noteHealth(verdict, 5, began.Add(CheckDelay-time.Second))
	if p.failure != "" || p.health.passed != 0 {
		t.Errorf("before the delay: got the failure %q and %+v, want neither outcome", p.failure, p.health)
	}
	p.noteHealth(verdict, 5, began.Add(CheckDelay))
	if p.failure != verdict.Veto {
		t.Errorf("after the delay: got the failure %q, want %q", p.failure, verdict.Veto)
	}
}
