package ctl

import (
	"cmp"
	"fmt"
	"strconv"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/recipes/queue"
)

// A queuedResult holds the IDs of the items that were put.
type queuedResult struct {
	IDs []string `json:"ids"`
}

func (r queuedResult) simple(t *text) {
	printEach(t, "%s\n", r.IDs)
}

func (r queuedResult) fields(t *text) {
	printEach(t, "\"ID\" : %q\n", r.IDs)
}

// An itemLine is a queue item. For "queue take", the "simple" format prints only the value.
type itemLine struct {
	ID       string    `json:"id"`
	Value    []byte    `json:"value"`
	Attempts int       `json:"attempts"`
	Put      time.Time `json:"put"`
	Reason   string    `json:"reason,omitempty"`
	// State and Due are set only by "queue peek --all".
	State string    `json:"state,omitempty"`
	Due   time.Time `json:"due,omitzero"`
}

func (r itemLine) simple(t *text) { t.value(r.Value) }

func (r itemLine) fields(t *text) {
	t.printf("\"ID\" : %q\n\"Value\" : %q\n\"Attempts\" : %d\n\"Put\" : %q\n\"Reason\" : %q\n", r.ID, r.Value, r.Attempts, r.Put.Format(time.RFC3339), r.Reason)
	if r.State != "" {
		t.printf("\"State\" : %q\n\"Due\" : %q\n", r.State, optionalTime(r.Due))
	}
}

// optionalTime formats t, or returns "" for the zero time.
func optionalTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Format(time.RFC3339)
}

type entriesResult struct {
	Items []itemLine `json:"items"`
}

func (r entriesResult) simple(t *text) { t.list(r) }

func (r entriesResult) fields(t *text) {
	for _, i := range r.Items {
		i.fields(t)
		t.printf("\n")
	}
}

func (r entriesResult) table() (header []string, rows [][]string) {
	for _, i := range r.Items {
		rows = append(rows, []string{i.ID, strconv.Itoa(i.Attempts), i.Reason, fmt.Sprintf("%q", i.Value)})
	}
	return []string{"ID", "attempts", "reason", "value"}, rows
}

// A statesResult lists items in several states.
type statesResult struct{ entriesResult }

func (r statesResult) simple(t *text) { t.list(r) }

func (r statesResult) table() (header []string, rows [][]string) {
	for _, i := range r.Items {
		rows = append(rows, []string{
			i.ID, i.State, strconv.Itoa(i.Attempts), optionalTime(i.Due), i.Reason, fmt.Sprintf("%q", i.Value),
		})
	}
	return []string{"ID", "state", "attempts", "due", "reason", "value"}, rows
}

// A pauseLine is a queue's pause. It is nil for a running queue.
type pauseLine inspect.QueuePause

func pauseLineOf(p *queue.Pause) *pauseLine {
	if p == nil {
		return nil
	}
	return &pauseLine{By: p.By, Reason: p.Reason, Since: p.Since.UTC()}
}

func (p *pauseLine) String() string {
	if p == nil {
		return ""
	}
	since := cmp.Or(prefixed("since ", optionalTime(p.Since)), "yes")
	return oneLine(since + prefixed(" by ", p.By) + prefixed(": ", p.Reason))
}

func (p *pauseLine) fields(t *text) {
	if p != nil {
		t.printf("\"PausedSince\" : %q\n\"PausedBy\" : %q\n\"PauseReason\" : %q\n",
			optionalTime(p.Since), p.By, p.Reason)
	}
}

// A pauseResult is the outcome of "queue pause" or "queue resume".
type pauseResult struct {
	Queue   string `json:"queue"`
	Paused  bool   `json:"paused"`
	Changed bool   `json:"changed"`
}

func (r pauseResult) simple(t *text) {
	switch {
	case r.Paused:
		t.printf("Queue %s paused\n", r.Queue)
	case r.Changed:
		t.printf("Queue %s resumed\n", r.Queue)
	default:
		t.printf("Queue %s was not paused\n", r.Queue)
	}
}

func (r pauseResult) fields(t *text) {
	t.printf("\"Queue\" : %q\n\"Paused\" : %t\n\"Changed\" : %t\n", r.Queue, r.Paused, r.Changed)
}

type queueStatsResult struct {
	Ready     int64   `json:"ready"`
	Working   int64   `json:"working"`
	Delayed   int64   `json:"delayed"`
	Dead      int64   `json:"dead"`
	Consumers int64   `json:"consumers"`
	Oldest    float64 `json:"oldest_seconds"`
	// Waiting is nil if no member reports it.
	Waiting *float64   `json:"waiting_seconds,omitempty"`
	Paused  *pauseLine `json:"paused,omitempty"`
}

func (r queueStatsResult) simple(t *text) {
	t.printf("ready: %d\nworking: %d\ndelayed: %d\ndead: %d\nconsumers: %d\noldest: %gs\n", r.Ready, r.Working, r.Delayed, r.Dead, r.Consumers, r.Oldest)
	if r.Paused != nil {
		t.printf("paused: %s\n", r.Paused.String())
	}
}

func (r queueStatsResult) fields(t *text) {
	t.printf("\"Ready\" : %d\n\"Working\" : %d\n\"Delayed\" : %d\n\"Dead\" : %d\n\"Consumers\" : %d\n\"OldestSeconds\" : %g\n",
		r.Ready, r.Working, r.Delayed, r.Dead, r.Consumers, r.Oldest)
	if r.Waiting != nil {
		t.printf("\"WaitingSeconds\" : %g\n", *r.Waiting)
	}
	r.Paused.fields(t)
}

func (r queueStatsResult) table() (header []string, rows [][]string) {
	row := []string{decimal(r.Ready), decimal(r.Working), decimal(r.Delayed), decimal(r.Dead), decimal(r.Consumers), fmt.Sprintf("%gs", r.Oldest)}
	header = []string{"ready", "working", "delayed", "dead", "consumers", "oldest"}
	if r.Paused != nil {
		header, row = append(header, "paused"), append(row, r.Paused.String())
	}
	return header, [][]string{row}
}

// A replayedResult is the number of items that were replayed, dropped, canceled or expedited.
type replayedResult struct {
	Items int `json:"items"`
}

func (r replayedResult) simple(t *text) { t.printf("%d\n", r.Items) }
func (r replayedResult) fields(t *text) { t.printf("\"Items\" : %d\n", r.Items) }
