package inspect

import (
	"bytes"
	"context"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/clip"
)

type itemList struct {
	Head
	Ready   int64       `json:"ready"`
	Delayed int64       `json:"delayed"`
	Items   []itemEntry `json:"items"`
	Next    string      `json:"next,omitempty"`
}

type itemEntry struct {
	ID       string    `json:"id"`
	Priority int       `json:"priority"`
	Attempts int       `json:"attempts"`
	Reason   string    `json:"reason,omitempty"`
	Put      time.Time `json:"put,omitzero"`
	// Remaining is the number of seconds until a delayed item is due.
	Remaining *int64 `json:"remaining,omitempty"`
	// Malformed is set if the item's state cannot be decoded. The payload is then that state.
	Malformed bool `json:"malformed,omitempty"`
	payload
}

// listItems serves a page of a queue's ready or delayed items. They are in the order of their IDs,
// which is the order in which ready items are delivered.
func (a *API) listItems(ctx context.Context, q *query) (any, error) {
	name := strings.TrimSuffix(q.required("queue"), "/")
	state, limit := q.choice("state", "ready", "delayed"), q.payloadLimit()
	r, err := a.readAll(ctx, q, prefix(name+"/"))
	if err != nil {
		return nil, err
	}

	counts := a.countItems(r, name)
	list := itemList{Head: r.Head, Ready: counts.Ready, Delayed: counts.Delayed, Items: []itemEntry{}}
	first := firstItems{from: []byte(q.Get("from")), limit: limit + 1}
	if state == "ready" {
		r.findReady(name, &first)
	} else {
		r.findDelayed(name, &first)
	}
	if len(first.found) > limit {
		list.Next, first.found = string(first.found[limit].id), first.found[:limit]
	}

	var leases []int64
	for _, item := range first.found {
		list.Items = append(list.Items, r.describeItem(name, item))
		leases = append(leases, item.delay)
	}
	if state == "delayed" {
		for i, left := range a.remainingTTLs(ctx, r, leases) {
			list.Items[i].Remaining = left
		}
	}
	return list, nil
}

// A waitingItem is an item that no consumer holds.
type waitingItem struct {
	id    []byte
	state mvcc.Record
	delay int64 // the lease that ends with the item's delay, or 0
}

// firstItems collects the items with the lowest IDs that do not sort before from.
type firstItems struct {
	from  []byte
	limit int
	found []waitingItem // sorted by ID
}

// add offers an item, and reports whether an item with a higher ID could still be kept.
func (f *firstItems) add(state mvcc.Record, delay int64) bool {
	id := state.Key()[bytes.LastIndexAny(state.Key(), "/+")+1:]
	if !isItemID(id) || bytes.Compare(id, f.from) < 0 {
		return true
	}

	i, _ := slices.BinarySearchFunc(f.found, id, func(w waitingItem, id []byte) int { return bytes.Compare(w.id, id) })
	if i == f.limit {
		return false
	}
	f.found = slices.Insert(f.found[:min(len(f.found), f.limit-1)], i, waitingItem{id, state, delay})
	return true
}

// findReady finds the items that countItems counts as ready, which include orphans.
func (r *reader) findReady(queue string, first *firstItems) {
	folder := queue + "/ready/"
	for state := range r.at.Live(page(folder, folder+string(first.from))) {
		if !first.add(state, 0) {
			break
		}
	}

	for _, span := range r.orphanSpans(queue, "") {
		for state := range r.at.Live(span) {
			if !isLastAttempt(string(state.Key()[len(queue+"/held/"):]), state) {
				first.add(state, 0)
			}
		}
	}
}

// findDelayed finds the items that are not due yet.
func (r *reader) findDelayed(queue string, first *firstItems) {
	marks := queue + "/marks/time/"
	for mark := range r.at.Live(prefix(marks)) {
		folder := queue + "/held/time/" + string(mark.Key()[len(marks):]) + "/"
		for state := range r.at.Live(page(folder, folder+string(first.from))) {
			if !first.add(state, mark.Lease()) {
				break
			}
		}
	}
}

// describeItem decodes an item's ID and its state, which is 1 ATTEMPTS MILLISECONDS "REASON" VALUE.
// A long value is stored under items/ instead.
func (r *reader) describeItem(queue string, item waitingItem) itemEntry {
	e := itemEntry{ID: string(item.id), Attempts: attemptsOf(item.state)}
	rank, rankErr := strconv.ParseUint(e.ID[:2], 16, 8)
	fields := append(strings.SplitN(string(item.state.Value()), " ", 4), "", "", "")
	put, putErr := strconv.ParseInt(fields[2], 10, 47) // JSON has no times after the year 9999
	quoted, reasonErr := strconv.QuotedPrefix(fields[3])
	if fields[0] != "1" || rankErr != nil || putErr != nil || put < 0 || reasonErr != nil {
		return itemEntry{ID: e.ID, Malformed: true, payload: payloadOf(item.state.Key(), item.state.Value())}
	}

	reason, _ := strconv.Unquote(quoted) // QuotedPrefix has validated it
	e.Priority, e.Put = math.MaxInt8-int(rank), time.UnixMilli(put).UTC()
	e.Reason = string(clip.Bytes([]byte(reason), maxPayloadLen))
	if key := item.state.Key(); bytes.HasPrefix(key[bytes.LastIndexByte(key, '/')+1:], []byte(offerPrefix)) {
		e.Attempts-- // an offer that was never accepted is not an attempt
	} else if bytes.HasPrefix(key, []byte(queue+"/held/work/")) {
		e.Reason = "its consumer's session ended" // as the queue will record when it requeues the item
	}

	if value, isInline := strings.CutPrefix(fields[3][len(quoted):], " "); isInline {
		e.payload = payloadOf(item.state.Key(), []byte(value))
	} else if long := r.at.Get([]byte(queue + "/items/" + e.ID)); long != nil {
		e.payload = payloadOf(long.Key(), long.Value())
	}
	return e
}
