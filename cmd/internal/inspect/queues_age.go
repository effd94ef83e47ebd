package inspect

import (
	"bytes"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/server"
)

// Items do not record when they were due or claimed. The functions in this file find the revision
// at which that happened, and the journal dates it.

// never is a revision that is later than all others.
const never = math.MaxInt64

// A QueueAge is the response of the queue route.
type QueueAge struct {
	Head
	// WaitingSeconds is the longest time for which an item has been ready.
	WaitingSeconds float64 `json:"waiting_seconds"`
}

// showQueue serves the one statistic that clients cannot compute. Unlike listQueues, it does not
// wait for the journals of other members.
func (a *API) showQueue(ctx context.Context, q *query) (any, error) {
	name := strings.TrimSuffix(q.required("name"), "/")
	r, err := a.readAll(ctx, q, prefix(name+"/"))
	if err != nil {
		return nil, err
	}
	return QueueAge{r.Head, a.countItems(r, name).WaitingSeconds}, nil
}

// WaitingTime does the work of the queue route for another handler of the member, on the member's
// current state. ctx must be that of an authorized HTTP request.
func WaitingTime(ctx context.Context, member *server.Insight, queue string) (seconds float64, err error) {
	a, name := &API{member: member, node: member.Node()}, strings.TrimSuffix(queue, "/")
	v := a.node.View()
	permit, err := member.Permit(ctx, v)
	if err == nil {
		err = permit.ReadRange(prefix(name + "/"))
	}
	if err != nil {
		return 0, err
	}
	return a.countItems(currentReader(v, permit, false), name).WaitingSeconds, nil
}

// age returns how long ago a revision was written, or a lower bound if the journal lacks it.
func (a *API) age(rev int64) time.Duration {
	written, ok := a.member.Journal.WrittenBy(rev)
	if !ok {
		return 0
	}
	return max(time.Since(written), 0)
}

// Limits on the requeued items that readySince examines. It always examines the first of a priority.
const (
	maxRequeuedPerPriority = 100
	maxRequeuedPerRequest  = 1000
)

// readySince returns the revision since which a key under ready/ has waited longest, or never.
//
// The items of one priority are in the order of their puts. One that was delayed or retried became
// ready later, so the search continues up to the first item that has been ready since its put.
func (r *reader) readySince(queue string) int64 {
	const priorityLen = 2
	folder, oldest := queue+"/ready/", int64(never)
	requeued := map[int64][]string{} // IDs, by the revision that moved them
	for from, more := folder, true; more; {
		more = false
		priority, read := "", 0
		for rec := range r.at.Live(page(folder, from)) {
			id := string(rec.Key()[len(folder):])
			if !isItemID(id) || (read > 0 && id[:priorityLen] != priority) {
				break
			}
			priority, oldest = id[:priorityLen], min(oldest, rec.ModRevision())
			from, more = prefix(folder + priority).End()

			item := r.at.Get([]byte(queue + "/items/" + id))
			if item == nil || item.CreateRevision() == rec.ModRevision() {
				break
			}
			requeued[rec.ModRevision()] = append(requeued[rec.ModRevision()], id)
			read, r.requeuedRead = read+1, r.requeuedRead+1
			if read == maxRequeuedPerPriority || r.requeuedRead >= maxRequeuedPerRequest {
				break
			}
		}
	}

	for moved, ids := range requeued {
		oldest = min(oldest, r.dueAt(queue, moved, ids))
	}
	return oldest
}

// dueAt returns the first revision at which one of the items lost its owner, given the revision that
// moved them to ready/. Without consumers, that move can come much later. The result is never if the
// owners gave the items back, or if that history has been compacted.
func (r *reader) dueAt(queue string, moved int64, ids []string) int64 {
	due, folder, left := int64(never), []byte(queue+"/held/"), len(ids)
	_ = r.view.KV.Events(moved, moved, func(e mvcc.Event) bool { // fails only after a compaction
		key, isHeld := bytes.CutPrefix(e.KV.Key(), folder)
		slash := bytes.LastIndexByte(key, '/')
		if !isHeld || !e.Delete || slash < 0 {
			return true
		}

		if id := key[max(slash, bytes.LastIndexByte(key, '+'))+1:]; slices.Contains(ids, string(id)) {
			left--
			for tombstone := range r.at.Deleted(point(queue + "/marks/" + string(key[:slash]))) {
				due = min(due, tombstone.ModRevision())
			}
		}
		return left > 0
	})
	return due
}

// claimedSince returns the revision of the oldest claim of a live consumer, or never.
func (r *reader) claimedSince(queue string) int64 {
	marks, oldest := queue+"/marks/work/", int64(never)
	for mark := range r.at.Live(prefix(marks)) {
		folder := queue + "/held/work/" + string(mark.Key()[len(marks):]) + "/"
		for rec := range r.at.Live(prefix(folder)) {
			if rec.ModRevision() < oldest && !strings.HasPrefix(string(rec.Key()[len(folder):]), offerPrefix) {
				oldest = rec.ModRevision()
			}
		}
	}
	return oldest
}

// orphanedAt returns the revision at which an item under held/ lost its owner. If that deletion has
// been compacted, it returns a later revision.
func (r *reader) orphanedAt(queue string, item mvcc.Record) int64 {
	key := string(item.Key()[len(queue+"/held/"):])
	slash := max(strings.LastIndexByte(key, '/'), 0)
	if strings.HasPrefix(key[slash:], "/"+offerPrefix) {
		return item.ModRevision() // the item was ready before it was offered
	}

	for tombstone := range r.at.Deleted(point(queue + "/marks/" + key[:slash])) {
		return tombstone.ModRevision()
	}
	return max(r.view.KV.CompactRev(), item.ModRevision())
}
