package inspect

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/client/queueitem"
)

// countOrphans corrects a queue's counts for orphaned items. An orphan is a claimed or delayed item
// whose owner has lost its lease. As in queue.Stats, an orphan counts as ready or as a dead letter,
// even if no consumer has updated its key yet. It returns the revision since which an orphan has
// been ready, or never.
func (r *reader) countOrphans(e *queueEntry) (readySince int64) {
	readySince = never
	if e.Claimed+e.Delayed == 0 {
		return readySince
	}
	name, dated := string(e.Name), ""
	kind := ""
	if e.Delayed == 0 || r.countDelayWrites(name) == e.Delayed {
		kind = "work/" // no delayed item is due
	}
	for _, span := range r.orphanSpans(name, kind) {
		for _, part := range r.permit.Readable(span) {
			for rec := range r.at.Live(part) {
				key := string(rec.Key()[len(name+"/held/"):])
				switch {
				case strings.HasPrefix(key, "time/"):
					e.Delayed--
					e.Ready++
				case !strings.HasPrefix(key, "work/"): // not an item
					continue
				case isLastAttempt(key, rec):
					e.Claimed--
					e.Dead++
					continue
				default:
					e.Claimed--
					e.Ready++
				}
				// The items of one marker lost it at the same revision.
				if marker := key[:strings.LastIndexByte(key, '/')]; marker != dated {
					readySince, dated = min(readySince, r.orphanedAt(name, rec)), marker
				}
			}
		}
	}
	return readySince
}

// countDelayWrites returns how often the markers of a queue's delays have been written, less the
// items that were withdrawn from them. At least that many items are not due.
func (r *reader) countDelayWrites(queue string) (n int64) {
	for mark := range r.at.Live(prefix(queue + "/marks/time/")) {
		n += mark.Version()
	}
	for counter := range r.at.Live(prefix(queue + "/" + queueitem.Withdrawn)) {
		n -= counter.Version()
	}
	return n
}

// offerPrefix marks an item that has been offered to a consumer but not yet accepted. The last
// segment of such an item's key begins with this prefix.
const offerPrefix = "+?"

// orphanSpans returns the key ranges under "held/" that contain orphaned items. Each owner of items
// has a marker key, which is attached to the owner's lease. An item is orphaned if that marker is
// gone, or if the item was offered to a consumer that is no longer present. Only markers
// whose names begin with kind are considered.
func (r *reader) orphanSpans(queue, kind string) (spans []interval.Range) {
	var folders []string
	for rec := range r.at.Live(prefix(queue + "/marks/" + kind)) {
		mark := string(rec.Key()[len(queue+"/marks/"):])
		folder := queue + "/held/" + mark + "/"
		folders = append(folders, folder)
		if strings.HasPrefix(mark, "work/") && r.at.Count(point(queue+"/present/"+mark)) == 0 {
			spans = append(spans, prefix(folder+offerPrefix))
		}
	}
	slices.Sort(folders)
	start := queue + "/held/" + kind
	for _, folder := range folders {
		spans = append(spans, interval.Span([]byte(start), []byte(folder)))
		start, _ = prefix(folder).End()
	}
	return append(spans, page(queue+"/held/"+kind, start))
}

// isLastAttempt reports whether a claimed item has used all its attempts. The key argument is the
// claim's key without the "held/" prefix. The limit on attempts is read from the name of the
// consumer's lease marker. Markers that early releases stored do not include a limit. An item that
// was only offered to the consumer has not used an attempt.
func isLastAttempt(key string, claim mvcc.Record) bool {
	mark, item, _ := strings.Cut(strings.TrimPrefix(key, "work/"), "/")
	limit := queueitem.LimitOf(mark)
	if limit <= 0 || strings.HasPrefix(item, offerPrefix) {
		return false
	}
	return attemptsOf(claim) >= limit
}
