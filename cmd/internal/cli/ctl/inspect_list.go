package ctl

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// A listPage is a response of the inspection route for locks, queues or topics.
type listPage struct {
	inspect.Head
	Locks  []lockLine
	Queues []queueLine
	Topics []topicLine
	Next   []byte
}

const staleListWarning = "Warning: the member has no quorum, so this list may be out of date\n"

// readList returns all pages of a route as one. It includes only the names that begin with prefix.
func (v *invocation) readList(ctx context.Context, route, prefix string) (listPage, error) {
	all := listPage{Locks: []lockLine{}, Queues: []queueLine{}, Topics: []topicLine{}}
	in, err := v.inspector(ctx)
	if err != nil {
		return all, err
	}

	query := url.Values{"prefix": {prefix}, "limit": {strconv.Itoa(inspect.MaxLimit)}}
	for more := true; more; {
		var page listPage
		if err := in.get(ctx, route, query, &page); err != nil {
			return all, err
		}
		all.Locks = append(all.Locks, page.Locks...)
		all.Queues = append(all.Queues, page.Queues...)
		all.Topics = append(all.Topics, page.Topics...)
		all.Stale = all.Stale || page.Stale
		more = len(page.Next) > 0
		query.Set("from", string(page.Next))
	}

	if all.Stale {
		v.notef(staleListWarning)
	}
	return all, nil
}

// runList returns the function that runs "NOUN list [PREFIX]". pick selects the command's result.
// remedy says how to fill an empty list.
func (g *globals) runList(noun, remedy string, pick func(listPage) listForm) func(*cobra.Command, []string) error {
	return g.runForResult(pick(listPage{}), func(ctx context.Context, v *invocation, args []string) (result, error) {
		if len(args) > 1 {
			return nil, badArgs("%s list takes at most one argument, a prefix of the names", noun)
		}
		var prefix string
		if len(args) == 1 {
			prefix = args[0]
		}
		all, err := v.readList(ctx, noun+"s", prefix)
		ifEmpty := fmt.Sprintf("No %ss that you may read%s. %s", noun, prefixed(" begin with ", prefix), remedy)
		return v.listed(pick(all), ifEmpty), err
	})
}

// A decodedText is a string that the inspection routes send in base64, and ctl prints as text.
type decodedText string

func (s *decodedText) UnmarshalJSON(encoded []byte) error {
	var b []byte
	err := json.Unmarshal(encoded, &b)
	*s = decodedText(b)
	return err
}

// A holderLine is a client that holds a lock, or an item of a queue.
type holderLine struct {
	Item  string          `json:"item,omitempty"`
	Lease string          `json:"lease"`
	Token int64           `json:"token"`
	Value decodedText     `json:"value,omitempty"`
	By    *explain.Writer `json:"by,omitempty"`
}

func printHolders(t *text, holders []holderLine) {
	for _, h := range holders {
		if h.Item != "" {
			t.printf("\"Item\" : %q\n", h.Item)
		}
		t.printf("\"Lease\" : %q\n\"Token\" : %d\n\"By\" : %q\n", h.Lease, h.Token, h.By.Client())
	}
}

type lockLine struct {
	Name        decodedText  `json:"name"`
	Kind        string       `json:"kind"`
	Limit       int64        `json:"limit,omitempty"`
	HolderCount int64        `json:"holder_count"`
	WaiterCount int64        `json:"waiter_count"`
	Holders     []holderLine `json:"holders"`
}

type locksResult struct {
	Locks []lockLine `json:"locks"`
}

func (r locksResult) simple(t *text) { t.list(r) }

func (r locksResult) fields(t *text) {
	for _, l := range r.Locks {
		t.printf("\"Name\" : %q\n\"Kind\" : %q\n", string(l.Name), l.Kind)
		if l.Limit > 0 {
			t.printf("\"Limit\" : %d\n", l.Limit)
		}
		t.printf("\"Holders\" : %d\n\"Waiters\" : %d\n", l.HolderCount, l.WaiterCount)
		printHolders(t, l.Holders)
		t.printf("\n")
	}
}

func (r locksResult) table() (header []string, rows [][]string) {
	for _, l := range r.Locks {
		var first holderLine
		if len(l.Holders) > 0 {
			first = l.Holders[0]
		}
		holder := first.By.Client()
		if l.Kind == "election" && first.Value != "" {
			holder = explain.NameCandidate([]byte(first.Value), holder)
		}
		rows = append(rows, []string{
			string(l.Name), l.Kind, decimal(l.HolderCount), decimal(l.WaiterCount), holder, first.Lease,
		})
	}
	return []string{"name", "kind", "holders", "waiters", "first holder", "lease"}, rows
}

type queueLine struct {
	Name           decodedText  `json:"name"`
	Ready          int64        `json:"ready"`
	Claimed        int64        `json:"claimed"`
	Delayed        int64        `json:"delayed"`
	Dead           int64        `json:"dead"`
	Consumers      int64        `json:"consumers"`
	WaitingSeconds *float64     `json:"waiting_seconds,omitempty"`
	Paused         *pauseLine   `json:"paused,omitempty"`
	Holders        []holderLine `json:"holders"`
}

type queuesResult struct {
	Queues []queueLine `json:"queues"`
}

func (r queuesResult) simple(t *text) { t.list(r) }

func (r queuesResult) fields(t *text) {
	for _, q := range r.Queues {
		t.printf("\"Name\" : %q\n\"Ready\" : %d\n\"Claimed\" : %d\n", string(q.Name), q.Ready, q.Claimed)
		t.printf("\"Delayed\" : %d\n\"Dead\" : %d\n\"Consumers\" : %d\n", q.Delayed, q.Dead, q.Consumers)
		if q.WaitingSeconds != nil {
			t.printf("\"WaitingSeconds\" : %g\n", *q.WaitingSeconds)
		}
		q.Paused.fields(t)
		printHolders(t, q.Holders)
		t.printf("\n")
	}
}

func (r queuesResult) table() (header []string, rows [][]string) {
	for _, q := range r.Queues {
		waiting := "-"
		if q.WaitingSeconds != nil {
			waiting = (time.Duration(*q.WaitingSeconds) * time.Second).String()
		}
		rows = append(rows, []string{
			string(q.Name), decimal(q.Ready), decimal(q.Claimed), decimal(q.Delayed), decimal(q.Dead),
			decimal(q.Consumers), waiting,
		})
	}

	header = []string{"queue", "ready", "claimed", "delayed", "dead", "consumers", "longest wait"}
	if slices.ContainsFunc(r.Queues, func(q queueLine) bool { return q.Paused != nil }) {
		header = append(header, "paused")
		for i, q := range r.Queues {
			rows[i] = append(rows[i], q.Paused.String())
		}
	}
	return header, rows
}

type topicLine struct {
	Name        decodedText  `json:"name"`
	Messages    int64        `json:"messages"`
	Bytes       int64        `json:"bytes"`
	Last        int64        `json:"last"`
	CursorCount int64        `json:"cursor_count"`
	Cursors     []cursorLine `json:"cursors"`
}

type cursorLine struct {
	Name decodedText `json:"name"`
	Seq  int64       `json:"seq"`
	Lag  int64       `json:"lag"`

	Failure *struct {
		Seq      int64  `json:"seq"`
		Attempts int64  `json:"attempts"`
		Error    string `json:"error"`
		Since    string `json:"since"`
	} `json:"failure,omitempty"`
}

type topicsResult struct {
	Topics []topicLine `json:"topics"`
}

func (r topicsResult) simple(t *text) { t.list(r) }

func (r topicsResult) fields(t *text) {
	for _, l := range r.Topics {
		t.printf("\"Name\" : %q\n\"Messages\" : %d\n", string(l.Name), l.Messages)
		t.printf("\"Bytes\" : %d\n\"Last\" : %d\n\"Cursors\" : %d\n", l.Bytes, l.Last, l.CursorCount)
		for _, c := range l.Cursors {
			t.printf("\"Cursor\" : %q\n\"Seq\" : %d\n\"Lag\" : %d\n", string(c.Name), c.Seq, c.Lag)
			if f := c.Failure; f != nil {
				t.printf("\"FailingSeq\" : %d\n\"Attempts\" : %d\n\"Error\" : %q\n", f.Seq, f.Attempts, f.Error)
			}
		}
		t.printf("\n")
	}
}

func (r topicsResult) table() (header []string, rows [][]string) {
	for _, l := range r.Topics {
		cursor, lag := "-", "-"
		if len(l.Cursors) > 0 {
			slowest := l.Cursors[0] // the member sorts them by lag
			cursor, lag = string(slowest.Name), decimal(slowest.Lag)
		}
		rows = append(rows, []string{
			string(l.Name), decimal(l.Messages), phrase.BinaryBytes(l.Bytes), decimal(l.Last), cursor, lag,
		})
	}
	return []string{"topic", "messages", "size", "last", "slowest cursor", "lag"}, rows
}
