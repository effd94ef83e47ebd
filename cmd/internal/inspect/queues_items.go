package inspect

import (
	"context"
	"iter"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/sdk"
)

type itemList struct {
	Head
	Ready   int64       `json:"ready"`
	Delayed int64       `json:"delayed"`
	Claimed int64       `json:"claimed"`
	Dead    int64       `json:"dead"`
	Paused  *QueuePause `json:"paused,omitempty"`
	Items   []itemEntry `json:"items"`
	Next    string      `json:"next,omitempty"`
}

type itemEntry struct {
	ID       string          `json:"id"`
	State    queueitem.State `json:"state"`
	Priority int             `json:"priority"`
	Attempts int             `json:"attempts"`
	Reason   string          `json:"reason,omitempty"`
	Put      time.Time       `json:"put,omitzero"`
	// Remaining is the number of seconds until a delayed item is due.
	Remaining *int64 `json:"remaining,omitempty"`
	// Malformed is set if the item's state cannot be decoded. The payload is then that state.
	Malformed bool `json:"malformed,omitempty"`
	payload
}

// listItems serves a page of a queue's items. They are in the order of their IDs, which is the order
// in which ready items are delivered.
func (a *API) listItems(ctx context.Context, q *query) (any, error) {
	name := strings.TrimSuffix(q.required("queue"), "/")
	state, limit := q.choice("state", "ready", "delayed", "claimed", "dead", "all"), q.payloadLimit()
	r, err := a.readAll(ctx, q, prefix(name+"/"))
	if err != nil {
		return nil, err
	}

	counts := a.countItems(r, name)
	list := itemList{
		Head: r.Head, Ready: counts.Ready, Delayed: counts.Delayed, Claimed: counts.Claimed, Dead: counts.Dead,
		Paused: counts.Paused, Items: []itemEntry{},
	}
	var states []queueitem.State
	if state != "all" {
		states = append(states, queueitem.State(state))
	}
	places := queueitem.Find(r.folder, name+"/", q.Get("from"), limit+1, states...)
	if len(places) > limit {
		list.Next, places = places[limit].ID, places[:limit]
	}

	var delayed []int
	var leases []int64
	for i, p := range places {
		list.Items = append(list.Items, r.describeItem(name, p))
		if p.State == queueitem.Delayed {
			delayed, leases = append(delayed, i), append(leases, p.Delay)
		}
	}
	for i, left := range a.remainingTTLs(ctx, r, leases) {
		list.Items[delayed[i]].Remaining = left
	}
	return list, nil
}

// folder is a [queueitem.Store].
func (r *reader) folder(string, bool) queueitem.Folder {
	return func(start, end string) iter.Seq[sdk.KV] {
		return func(yield func(sdk.KV) bool) {
			for rec := range r.at.Live(interval.Span([]byte(start), []byte(end))) {
				if !yield(sdk.KV{Key: string(rec.Key()), Value: rec.Value(), Lease: rec.Lease()}) {
					return
				}
			}
		}
	}
}

// describeItem decodes an item's ID and its record.
func (r *reader) describeItem(queue string, p queueitem.Place) itemEntry {
	stored := r.at.Get([]byte(p.Key))
	record, err := p.Describe(stored.Value())
	rank, rankErr := strconv.ParseUint(p.ID[:2], 16, 8)
	put := record.Put.UTC()
	if err != nil || rankErr != nil || put.UnixMilli() < 0 || put.Year() > 9999 { // JSON has no later times
		return itemEntry{ID: p.ID, State: p.State, Malformed: true, payload: payloadOf(stored.Key(), stored.Value())}
	}

	e := itemEntry{
		ID: p.ID, State: p.State, Priority: math.MaxInt8 - int(rank), Attempts: record.Attempts, Put: put,
		Reason: string(clip.Bytes([]byte(record.Reason), maxPayloadLen)),
	}
	if !record.External {
		e.payload = payloadOf(stored.Key(), record.Value)
	} else if long := r.at.Get([]byte(queue + "/items/" + e.ID)); long != nil {
		e.payload = payloadOf(long.Key(), long.Value())
	}
	return e
}
