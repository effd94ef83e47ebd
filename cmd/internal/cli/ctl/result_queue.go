package ctl

import (
	"fmt"
	"strconv"
	"time"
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
}

func (r itemLine) simple(t *text) { t.value(r.Value) }

func (r itemLine) fields(t *text) {
	t.printf("\"ID\" : %q\n\"Value\" : %q\n\"Attempts\" : %d\n\"Put\" : %q\n\"Reason\" : %q\n", r.ID, r.Value, r.Attempts, r.Put.Format(time.RFC3339), r.Reason)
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

type queueStatsResult struct {
	Ready     int64   `json:"ready"`
	Working   int64   `json:"working"`
	Delayed   int64   `json:"delayed"`
	Dead      int64   `json:"dead"`
	Consumers int64   `json:"consumers"`
	Oldest    float64 `json:"oldest_seconds"`
	// Waiting is nil if no member reports it.
	Waiting *float64 `json:"waiting_seconds,omitempty"`
}

func (r queueStatsResult) simple(t *text) {
	t.printf("ready: %d\nworking: %d\ndelayed: %d\ndead: %d\nconsumers: %d\noldest: %gs\n", r.Ready, r.Working, r.Delayed, r.Dead, r.Consumers, r.Oldest)
}

func (r queueStatsResult) fields(t *text) {
	t.printf("\"Ready\" : %d\n\"Working\" : %d\n\"Delayed\" : %d\n\"Dead\" : %d\n\"Consumers\" : %d\n\"OldestSeconds\" : %g\n",
		r.Ready, r.Working, r.Delayed, r.Dead, r.Consumers, r.Oldest)
	if r.Waiting != nil {
		t.printf("\"WaitingSeconds\" : %g\n", *r.Waiting)
	}
}

func (r queueStatsResult) table() (header []string, rows [][]string) {
	row := []string{decimal(r.Ready), decimal(r.Working), decimal(r.Delayed), decimal(r.Dead), decimal(r.Consumers), fmt.Sprintf("%gs", r.Oldest)}
	return []string{"ready", "working", "delayed", "dead", "consumers", "oldest"}, [][]string{row}
}

// A replayedResult is the number of dead letters that were replayed or dropped.
type replayedResult struct {
	Items int `json:"items"`
}

func (r replayedResult) simple(t *text) { t.printf("%d\n", r.Items) }
func (r replayedResult) fields(t *text) { t.printf("\"Items\" : %d\n", r.Items) }
