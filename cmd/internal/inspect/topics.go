package inspect

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/protocol/cursorvalue"
)

// The layout of a topic's keys is documented in recipes/topic.

type topicList struct {
	Head
	Count   int             `json:"count"`
	Topics  []topicEntry    `json:"topics"`
	Next    []byte          `json:"next,omitempty"`
	Missing []phrase.Phrase `json:"missing"`
}

type topicEntry struct {
	Name        []byte        `json:"name"`
	Messages    int64         `json:"messages"`
	Bytes       int64         `json:"bytes"`
	Last        int64         `json:"last"`
	CursorCount int           `json:"cursor_count"`
	Cursors     []cursorEntry `json:"cursors"`
}

type cursorEntry struct {
	Name []byte `json:"name"`
	Seq  int64  `json:"seq"`
	Lag  int64  `json:"lag"`

	Failure *cursorFailure `json:"failure,omitempty"`
}

type cursorFailure struct {
	Seq      int64     `json:"seq"`
	Attempts int64     `json:"attempts"`
	Error    string    `json:"error"`
	Since    time.Time `json:"since"`
}

// failureOf returns the failure that is recorded in a cursor's value, or nil.
func failureOf(value []byte) *cursorFailure {
	if !bytes.Contains(value, []byte(`"failure"`)) { // much faster than parsing every cursor
		return nil
	}
	v, _ := cursorvalue.Parse(value) // an invalid value has no failure
	f := v.Failure
	if f.Attempts <= 0 {
		return nil
	}

	const maxTime = 1 << 37 // JSON cannot hold a year above 9999
	since := time.Unix(min(max(f.First, 0), maxTime), 0).UTC()
	return &cursorFailure{f.Seq, f.Attempts, clip.Valid(f.Error, cursorvalue.MaxError), since}
}

// failingSubscribers returns the cursors with a failure that the caller may read.
func (a *API) failingSubscribers(r *reader) (failing []problem.Subscriber) {
	_, names := a.recipes.recentNames(r)
	for _, name := range names {
		if !r.readable(point(name+tailSuffix)) || !r.hasTopic(name) {
			continue
		}
		folder := name + "/cursors/"
		for rec := range r.at.Live(prefix(folder)) {
			if f := failureOf(rec.Value()); f != nil && r.readable(point(string(rec.Key()))) {
				failing = append(failing, problem.Subscriber{
					Topic: name, Cursor: string(rec.Key()[len(folder):]),
					Seq: f.Seq, Attempts: f.Attempts, Error: f.Error, Since: f.Since,
				})
			}
		}
	}
	return failing
}

func (a *API) listTopics(ctx context.Context, q *query) (any, error) {
	limit := q.limit(100)
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}

	names, count, next := a.pager.page(r, q, a.recipes.topicSource(r), limit)
	list := topicList{Head: r.Head, Count: count, Next: next, Topics: []topicEntry{}, Missing: []phrase.Phrase{}}
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		e, _ := r.topic(name) // empty if the topic is newer than the state that r reads
		e.CursorCount, e.Cursors = len(e.Cursors), e.Cursors[:min(len(e.Cursors), maxParticipants)]
		for rec := range r.at.Live(prefix(name + "/log/")) {
			e.Bytes += int64(len(rec.Value()))
		}
		list.Topics = append(list.Topics, e)
	}
	return list, nil
}

// topic describes a topic and all its cursors, with the greatest lag first. It reads no messages,
// and so leaves Bytes at 0.
func (r *reader) topic(name string) (e topicEntry, exists bool) {
	e = topicEntry{Name: []byte(name), Cursors: []cursorEntry{}}
	if e.Last, exists = lastMessage(r.at, name); !exists {
		return e, false
	}
	e.Messages = r.at.Count(prefix(name + "/log/"))

	folder := name + "/cursors/"
	for rec := range r.at.Live(prefix(folder)) {
		position, _, ok := bytes.Cut(rec.Value(), []byte(" "))
		if seq, err := strconv.ParseUint(string(position), 10, 63); ok && err == nil {
			if bytes.Contains(rec.Value(), []byte(`"missed"`)) { // the position is beyond the stored number
				v, _ := cursorvalue.Parse(rec.Value())
				seq = uint64(max(v.Seq, 0))
			}
			// A cursor is ahead of the tail if the topic's numbers have started again.
			lag := max(e.Last-int64(seq), 0)
			e.Cursors = append(e.Cursors, cursorEntry{
				Name: rec.Key()[len(folder):], Seq: int64(seq), Lag: lag, Failure: failureOf(rec.Value()),
			})
		}
	}

	slices.SortStableFunc(e.Cursors, func(a, b cursorEntry) int { return cmp.Compare(b.Lag, a.Lag) })
	return e, true
}

const tailSuffix = "/tail"

// lastMessage returns the sequence number in a topic's tail, and whether there is such a topic. It
// matches the start of the JSON that publishers write, because the rest can be long.
func lastMessage(at *mvcc.Moment, topic string) (seq int64, ok bool) {
	tail := at.Get([]byte(topic + tailSuffix))
	if tail == nil {
		return 0, false
	}

	rest, hasSeq := bytes.CutPrefix(tail.Value(), []byte(`{"seq":`))
	number, _, hasBytes := bytes.Cut(rest, []byte(`,"bytes":`))
	if !hasSeq || !hasBytes {
		return 0, false
	}
	n, err := strconv.ParseUint(string(number), 10, 63)
	return int64(n), err == nil
}
