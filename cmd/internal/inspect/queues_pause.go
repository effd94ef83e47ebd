package inspect

import (
	"time"

	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

// A QueuePause says who paused a queue, why and when.
type QueuePause struct {
	By     string    `json:"by"`
	Reason string    `json:"reason"`
	Since  time.Time `json:"since,omitzero"`
}

func pauseKey(queue string) string { return queue + "/" + queueitem.PauseKey }

// pauseOf returns a queue's pause, or nil if the queue is running.
func (a *API) pauseOf(r *reader, queue string) *QueuePause {
	rec := r.at.Get([]byte(pauseKey(queue)))
	if rec == nil {
		return nil
	}

	p := queueitem.DecodePause(rec.Value())
	if p.Since.Unix() <= 0 || p.Since.After(time.Now()) { // the author's clock is wrong
		p.Since, _ = a.member.Journal.WrittenBy(rec.CreateRevision())
	}
	return &QueuePause{By: p.By, Reason: p.Reason, Since: p.Since.UTC()}
}

// length returns how long the pause has lasted, or 0 if that is unknown.
func (p *QueuePause) length() time.Duration {
	if p.Since.IsZero() {
		return 0
	}
	return max(time.Since(p.Since), 0)
}

// queuePauses returns the pauses of the queues that the caller may read.
func (a *API) queuePauses(r *reader) (pauses []problem.Pause) {
	names, _ := a.recipes.recentNames(r)
	for _, name := range names {
		if p := a.pauseOf(r, name); p != nil && r.readable(prefix(name+"/")) {
			pauses = append(pauses, problem.Pause{Queue: name, By: p.By, Reason: p.Reason, Since: p.Since})
		}
	}
	return pauses
}

// claimableSeconds returns the longest time for which workers could have claimed an item of a
// running queue. It starts again with a resume, until that is compacted.
func (a *API) claimableSeconds(r *reader, e *queueEntry) float64 {
	for resume := range r.at.Deleted(point(pauseKey(string(e.Name)))) {
		return min(e.WaitingSeconds, a.age(resume.ModRevision()).Seconds())
	}
	return e.WaitingSeconds
}
