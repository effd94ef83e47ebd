package problem

import (
	"net/url"

	"github.com/musterhq/muster/internal/base/termescape"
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
