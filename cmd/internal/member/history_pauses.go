package member

import (
	"bytes"
	"fmt"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/client/queueitem"
)

// maxPauseEvents is the most events for one queue and user in an hour. A program can pause a queue
// as often as it likes, and must not displace the other changes.
const maxPauseEvents = 20

// A pauseRecorder describes who has paused or resumed queues. Only the goroutine that applies
// commands may use it.
type pauseRecorder struct {
	counter removalRecorder
}

func (r *pauseRecorder) describe(c machine.Encoded, changes []mvcc.Event) (events []history.Event) {
	var command machine.Command
	var decoded bool
	for _, change := range changes {
		name, isPause := bytes.CutSuffix(change.KV.Key(), []byte("/"+queueitem.PauseKey))
		if !isPause || len(events) == maxRemovalEvents {
			continue
		}
		if !decoded {
			command, decoded = c.Decode(), true
		}

		queue := fmt.Sprintf("%.1000s", name)
		e := describePause(queue, change)
		n := r.counter.count(remover{service: queue, user: command.User}, c.Time)
		if n == maxPauseEvents {
			e.Detail += "; repetitions in this hour are not listed"
		}
		if n <= maxPauseEvents {
			events = append(events, e)
		}
	}
	return events
}

func describePause(queue string, change mvcc.Event) history.Event {
	e := history.Event{Kind: history.Change, Action: "queue resume", Detail: queue, Key: bytes.Clone(change.KV.Key())}
	if !change.Delete {
		p := queueitem.DecodePause(change.KV.Value())
		e.Action, e.Detail = "queue pause", fmt.Sprintf("%s by=%.300q%s", queue, p.By, quoteReason(p.Reason))
	}
	return e
}
