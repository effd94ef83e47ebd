package problem

import (
	"cmp"
	"net/url"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// A Queue is a work queue that has dead letters.
type Queue struct {
	Name string
	Dead int64
	// Sample returns when the oldest dead letter failed, and the reason why the newest one failed.
	// Either may be unknown.
	Sample func() (oldest Start, reason string)
}

func (e *evaluation) checkQueues() {
	for _, q := range e.Queues {
		e.add(DeadLetters, Warning, url.PathEscape(q.Name), func() Problem {
			oldest, reason := q.Sample()
			p := Problem{
				Queue: []byte(q.Name), Start: oldest, Problem: phrase.New("problem.dead_letters", "queue", quote(q.Name), "count", q.Dead),
				Cause:  phrase.New("cause.dead_letters"),
				Remedy: phrase.New("remedy.dead_letters", "queue", termescape.ShellArgs(q.Name)),
			}
			if reason != "" {
				p.Cause = phrase.New("cause.dead_letters_reason", "reason", quote(reason))
			}
			return p
		})
	}
}

// A Pause is that of a work queue. Since is zero if it is unknown.
type Pause struct {
	Queue, By, Reason string
	Since             time.Time
}

// longPause is the age from which a pause may have been forgotten.
const longPause = time.Hour

// adviseOnPauses mentions the first maxNames long pauses. They are deliberate, and so no problems.
func (s *State) adviseOnPauses() (advice []doctor.Trouble) {
	for _, p := range s.Pauses {
		if p.Since.IsZero() || s.Now.Sub(p.Since) <= longPause || len(advice) == maxNames {
			continue
		}

		kind := "advice.queue_paused"
		if p.Reason != "" {
			kind = "advice.queue_paused_reason"
		}
		advice = append(advice, doctor.Trouble{
			Problem: phrase.New(kind,
				"queue", quote(p.Queue), "time", p.Since, "by", cmp.Or(quote(p.By), "?"), "reason", quote(p.Reason)),
			Remedy: phrase.New("remedy.queue_paused", "queue", termescape.ShellArgs(p.Queue)),
		})
	}
	return advice
}
