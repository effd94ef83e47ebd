package inspect

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

type messageList struct {
	Head
	Count    int64           `json:"count"`
	Messages []messageEntry  `json:"messages"`
	Next     int64           `json:"next,omitempty"`
	Missing  []phrase.Phrase `json:"missing"`
}

type messageEntry struct {
	Seq  int64     `json:"seq"`
	Rev  int64     `json:"rev"`
	Time time.Time `json:"time,omitzero"` // when it was published, while a journal has that
	payload
}

// listMessages serves a page of a topic's retained messages, newest first.
func (a *API) listMessages(ctx context.Context, q *query) (any, error) {
	const maxSeq = math.MaxInt64 - 1
	name := strings.TrimSuffix(q.required("topic"), "/")
	from, limit := q.number("from", maxSeq, 1, maxSeq), int64(q.payloadLimit())
	r, err := a.readAll(ctx, q, prefix(name+"/"))
	if err != nil {
		return nil, err
	}

	folder := name + "/log/"
	list := messageList{Head: r.Head, Messages: []messageEntry{}, Missing: []phrase.Phrase{}}
	last, exists := lastMessage(r.at, name)
	if !exists {
		return list, nil
	}
	list.Count = r.at.Count(prefix(folder))

	// Keys can be read only in ascending order, and messages that expire leave gaps in the numbers.
	// So a binary search finds the start of the page.
	from = min(from, last)
	span := func(first, last int64) interval.Range {
		return interval.Span(fmt.Appendf(nil, "%s%016x", folder, first), fmt.Appendf(nil, "%s%016x", folder, last+1))
	}
	first := int64(sort.Search(int(from), func(seq int) bool { return r.at.Count(span(int64(seq), from)) <= limit }))
	if first > 0 && r.exists(span(0, first-1)) {
		list.Next = first - 1
	}

	var revs []int64
	for rec := range r.at.Live(span(first, from)) {
		number, _, _ := strings.Cut(string(rec.Key()[len(folder):]), "-")
		if seq, err := strconv.ParseInt(number, 16, 64); err == nil && int64(len(revs)) < limit {
			e := messageEntry{Seq: seq, Rev: rec.CreateRevision(), payload: payloadOf(rec.Key(), rec.Value())}
			list.Messages, revs = append(list.Messages, e), append(revs, e.Rev)
		}
	}
	slices.Reverse(list.Messages)

	memory := a.readJournals(ctx, r, revs)
	for i, e := range list.Messages {
		list.Messages[i].Time = memory.Writes[e.Rev].Time
	}
	list.Missing = memory.Missing
	return list, nil
}
