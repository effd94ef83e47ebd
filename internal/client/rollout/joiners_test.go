package rollout

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// One worker runs at the offer. Two copies of a job start during its pause, and possibly a second
// worker after them.
func TestJoinersShareOneLastPause(t *testing.T) {
	const pause = 20 * time.Second
	exit := func(w *world, jobs []*modelReader) { w.exit(jobs[0]); w.exit(jobs[1]) }
	lose := func(w *world, r *modelReader) { r.dead = true; w.expire(r) }
	resume := func(w *world, health bool) {
		p := w.startPublisher(0, "picky")
		p.setOptions(true, health, false)
		p.Pause = pause
	}

	for name, c := range map[string]struct {
		worker, picky bool
		// then runs once the jobs have the value.
		then             func(w *world, jobs []*modelReader)
		pauses           int
		summary, failure string
	}{
		"two join":   {pauses: 2, summary: "3 of 3, 0 untried, 0 exited"},
		"three join": {worker: true, pauses: 2, summary: "4 of 4, 0 untried, 0 exited"},
		"they exit":  {worker: true, then: exit, pauses: 2, summary: "2 of 2, 0 untried, 0 exited"},
		"one is lost": {
			worker: true, then: func(w *world, jobs []*modelReader) { lose(w, jobs[0]) },
			pauses: 2, summary: "3 of 3, 0 untried, 0 exited",
		},
		"one is lost before a resume": {
			worker: true, then: func(w *world, jobs []*modelReader) { lose(w, jobs[0]); resume(w, false) },
			pauses: 2, summary: "3 of 3, 0 untried, 0 exited",
		},
		"they refuse": {worker: true, picky: true, failure: "job refused it"},
		"a worker is lost as they exit": {
			worker: true, then: func(w *world, jobs []*modelReader) { exit(w, jobs); lose(w, w.readers[0]) },
			failure: "web stopped",
		},
		"a worker is lost before a resume": {
			worker: true, then: func(w *world, _ []*modelReader) { lose(w, w.readers[0]); resume(w, true) },
			failure: "a reader stopped",
		},
	} {
		w := worldOf("web")
		resume(w, true)
		p, began := w.publishers[0], w.now

		var jobs []*modelReader
		w.publish(func(r *modelReader) {
			switch {
			case jobs == nil:
				jobs = []*modelReader{w.join(c.picky), w.join(c.picky)}
				jobs[0].program, jobs[1].program = "job", "job"
				if c.worker {
					w.join(false).program = "web"
				}
			case r == jobs[1] && c.then != nil:
				c.then(w, jobs)
				p = w.publishers[0]
			}
		})

		stored := string(w.keys[modelKey].Value) == "picky"
		if w.err != nil || stored != (c.failure == "") || !strings.Contains(fmt.Sprint(p.err), c.failure) {
			t.Errorf("%s: got stored = %v and the errors %v, %v; want %q", name, stored, p.err, w.err, c.failure)
		}
		r, pauses := p.result, int(w.now.Sub(began)/pause)
		summary := fmt.Sprintf("%d of %d, %d untried, %d exited", r.Used, r.Readers, r.Unasked, r.Exited)
		if stored && (summary != c.summary || pauses != c.pauses) {
			t.Errorf("%s: got %q after %d pauses, want %q after %d", name, summary, pauses, c.summary, c.pauses)
		}
	}
}
