package inspect

import (
	"bytes"
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// The layout of a queue's keys is documented in recipes/queue.

type queueList struct {
	Head
	Count   int             `json:"count"`
	Queues  []queueEntry    `json:"queues"`
	Next    []byte          `json:"next,omitempty"`
	Missing []phrase.Phrase `json:"missing"`
}

type queueEntry struct {
	Name      []byte         `json:"name"`
	Ready     int64          `json:"ready"`
	Claimed   int64          `json:"claimed"`
	Delayed   int64          `json:"delayed"`
	Dead      int64          `json:"dead"`
	Consumers int64          `json:"consumers"`
	Waiting   int64          `json:"waiting"`
	Holders   []*participant `json:"holders"`
	Waiters   []*participant `json:"waiters"`
	// WaitingSeconds is the longest time for which an item has been ready.
	WaitingSeconds float64     `json:"waiting_seconds"`
	Paused         *QueuePause `json:"paused,omitempty"`
}

func (a *API) listQueues(ctx context.Context, q *query) (any, error) {
	limit := q.limit(100)
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	names, count, next := a.pager.page(r, q, a.recipes.queueSource(r), limit)
	list := queueList{Head: r.Head, Count: count, Next: next, Queues: []queueEntry{}}
	joined := map[*participant]int64{}
	for _, name := range names {
		e := a.countItems(r, name)
		e.Waiting = r.at.Count(prefix(name + "/waiting/"))
		e.Holders, e.Waiters = r.consumers(name, "/held/work/", joined), r.consumers(name, "/waiting/work/", joined)
		list.Queues = append(list.Queues, e)
	}
	var revs []int64
	for p, rev := range joined {
		revs = append(revs, rev, p.Token)
	}
	memory := a.readJournals(ctx, r, revs)
	for p, rev := range joined {
		// Another consumer may have written the claim on the holder's behalf. The claim's revision
		// therefore does not identify the holder. Use it only to find the time of the claim.
		if p.By = memory.Writer(rev); p.By != nil {
			p.By.Time = cmp.Or(memory.Writes[p.Token].Time, p.By.Time)
		}
		p.Since = memory.Writes[p.Token].Time
	}
	list.Missing = memory.Missing
	return list, nil
}

// countItems counts a queue's items and consumers, and sets WaitingSeconds and Paused. The caller
// must be allowed to read the whole queue.
func (a *API) countItems(r *reader, name string) queueEntry {
	n := func(folder string) int64 { return r.at.Count(prefix(name + folder)) }
	e := queueEntry{Name: []byte(name), Ready: n("/ready/"), Dead: n("/dead/"), Consumers: n("/marks/work/")}
	if r.exists(prefix(name + "/held/")) {
		e.Claimed, e.Delayed = n("/held/work/"), n("/held/time/")
	}

	since := int64(never)
	if e.Ready > 0 {
		since = r.readySince(name)
	}
	since = min(since, r.countOrphans(&e))
	e.WaitingSeconds = a.age(since).Round(time.Millisecond).Seconds()
	e.Paused = a.pauseOf(r, name)
	return e
}

// consumers returns the claims or the waiting consumers of a queue. For each returned entry, it
// also records when the consumer joined the queue: it stores that revision in the map "joined".
func (r *reader) consumers(queue, folder string, joined map[*participant]int64) []*participant {
	places := []*participant{}
	for rec := range r.at.Live(prefix(queue + folder)) {
		consumer, item, _ := strings.Cut(string(rec.Key()[len(queue)+len(folder):]), "/")
		mark := r.at.Get([]byte(queue + "/marks/work/" + consumer))
		if mark == nil || strings.HasPrefix(item, offerPrefix) && r.at.Count(point(queue+"/present/work/"+consumer)) == 0 {
			continue // the consumer is gone
		}
		p := &participant{Key: rec.Key(), Lease: explain.LeaseID(mark.Lease()), Token: rec.ModRevision()}
		if strings.HasPrefix(folder, "/held/") {
			p.Item = item[strings.LastIndexByte(item, '+')+1:]
		}
		if places, joined[p] = append(places, p), mark.CreateRevision(); len(places) == maxParticipants {
			break
		}
	}
	return places
}

// queueOf returns the queue's name if key belongs to an item, a consumer or a pause.
func queueOf(key []byte) (name []byte, ok bool) {
	if name, ok := bytes.CutSuffix(key, []byte("/"+queueitem.PauseKey)); ok {
		return name, true
	}

	slash := bytes.LastIndexByte(key, '/') + 1
	if isItemID(key[slash:]) {
		return bytes.CutSuffix(key[:slash], []byte("/items/"))
	}
	return bytes.CutSuffix(key[:slash], []byte("/marks/work/"))
}

func isItemID[T string | []byte](id T) bool {
	return len(id) >= len("7f-0000000000000-000000000000") && id[2] == '-' && id[16] == '-'
}

// partOfQueue reports whether a name that looks like a lock is really a key prefix inside a work
// queue.
func partOfQueue(name string) bool {
	return strings.HasSuffix(name, "/keepers") || strings.HasSuffix(name, "/marks/work") || strings.HasSuffix(name, "/marks/time")
}
