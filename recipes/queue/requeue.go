package queue

import (
	"context"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/sdk"
)

// requeueOrphans requeues the orphans of a queue whose census is n. If the queue has many delayed
// items, it can miss a due one, which a later call finds.
func (c *Consumer) requeueOrphans(ctx context.Context, n census) error {
	if n.claimed > 0 {
		if _, err := c.q.requeueAbandoned(ctx, anyMove); err != nil {
			return err
		}
	}
	if n.delayed == 0 || (n.delayed >= manyDelayed && c.q.dueSearch.IsCurrent(n.delays)) {
		return nil
	}

	err := c.q.requeueDue(ctx, n)
	if err == nil {
		c.q.dueSearch.Record(n.delays)
	}
	return err
}

// sweep takes a census and calls requeueOrphans. It returns the census and its revision.
func (c *Consumer) sweep(ctx context.Context) (n census, rev int64, err error) {
	r, err := c.q.client.Txn(ctx, sdk.Txn{Then: c.q.censusOps(0)})
	if err != nil {
		return n, 0, err
	}
	n = censusOf(r)
	return n, r.Header.Revision, c.requeueOrphans(ctx, n)
}

// requeueAbandoned requeues the selected orphans among the claims and offers, and reports whether
// there were any.
func (q *Queue) requeueAbandoned(ctx context.Context, selected func(move) bool) (bool, error) {
	spans, err := q.findAbandoned(ctx, 0)
	if err != nil {
		return false, err
	}
	return q.requeueSpans(ctx, spans, selected)
}

// requeueDue requeues the items that [Queue.findDue] finds.
func (q *Queue) requeueDue(ctx context.Context, n census) error {
	spans, err := q.findDue(ctx, 0, n)
	if err == nil {
		_, err = q.requeueSpans(ctx, spans, anyMove)
	}
	return err
}

// requeueSpans requeues the selected orphans, and reports whether there were any.
func (q *Queue) requeueSpans(ctx context.Context, spans []orphanSpan, selected func(move) bool) (bool, error) {
	found := false
	err := q.readOrphans(ctx, 0, spans, func(moves []move) error {
		moves = slices.DeleteFunc(moves, func(m move) bool { return !selected(m) })
		found = found || len(moves) > 0
		return q.moveApart(ctx, moves, func(t sdk.Txn) error {
			_, err := q.client.Txn(ctx, t) // if the response is lost, the next search finds what is left
			return err
		})
	})
	return found, err
}

// eachOrphan calls visit with each move that the dispatcher had yet to make at revision rev. It
// looks only among the kinds of items that n counts.
func (q *Queue) eachOrphan(ctx context.Context, rev int64, n census, visit func(move)) (err error) {
	var abandoned, due []orphanSpan
	if n.claimed > 0 {
		abandoned, err = q.findAbandoned(ctx, rev)
	}
	if n.delayed > 0 && err == nil {
		due, err = q.findDue(ctx, rev, n)
	}
	if err != nil {
		return err
	}

	return q.readOrphans(ctx, rev, append(abandoned, due...), func(moves []move) error {
		for _, m := range moves {
			visit(m)
		}
		return nil
	})
}

// readOrphans calls visit with the moves that requeue the orphans in spans, one page at a time.
func (q *Queue) readOrphans(ctx context.Context, rev int64, spans []orphanSpan, visit func([]move) error) error {
	pages, err := q.groupSpans(ctx, rev, spans)
	if err != nil {
		return err
	}

	for _, page := range pages {
		for len(page) > 0 {
			var moves []move
			if moves, page, err = q.readPage(ctx, rev, page); err != nil {
				return err
			}
			if err := visit(moves); err != nil {
				return err
			}
		}
	}
	return nil
}

// groupSpans omits the empty spans, and groups those whose items fit in one page.
func (q *Queue) groupSpans(ctx context.Context, rev int64, spans []orphanSpan) (pages [][]orphanSpan, err error) {
	counts, err := q.readSpans(ctx, rev, spans, sdk.WithCountOnly())
	room := int64(0)
	for i, r := range counts {
		if r.Count == 0 {
			continue
		}
		if r.Count > room {
			pages, room = append(pages, nil), bulkLen
		}
		pages[len(pages)-1] = append(pages[len(pages)-1], spans[i])
		room -= r.Count
	}
	return pages, err
}

// readPage returns the moves for the first orphans of each span, and the spans that remain.
func (q *Queue) readPage(ctx context.Context, rev int64, spans []orphanSpan) ([]move, []orphanSpan, error) {
	var moves []move
	var rest []orphanSpan
	results, err := q.readSpans(ctx, rev, spans, sdk.WithLimit(bulkLen))
	for i, r := range results {
		s := spans[i]
		for _, kv := range r.KVs {
			if kv.ModRevision > s.asOf {
				continue
			}
			m, err := q.orphaned(kv)
			if err != nil {
				return nil, nil, err
			}
			m.owner = q.key(s.missing, q.markerOf(kv.Key))
			moves = append(moves, m)
		}
		if r.More {
			s.start = r.KVs[len(r.KVs)-1].Key + "\x00"
			rest = append(rest, s)
		}
	}
	return moves, rest, err
}

func (q *Queue) readSpans(ctx context.Context, rev int64, spans []orphanSpan, opt sdk.Option) ([]sdk.GetResult, error) {
	reads := make([]sdk.Op, len(spans))
	for i, s := range spans {
		reads[i] = s.get(rev, opt)
	}
	return q.readAll(ctx, reads)
}

// orphaned decides what happens to a held item whose owner is gone.
func (q *Queue) orphaned(kv sdk.KV) (m move, err error) {
	m = move{from: kv, to: ready}
	m.state, err = decode(kv)
	marker := q.markerOf(kv.Key)
	switch {
	case err != nil || !strings.HasPrefix(marker, working):
		return m, err
	// The item was only offered and never delivered, so do not count the attempt.
	case isOffer(kv.Key):
		m.state.attempts--
		return m, nil
	}

	m.to = nextPlace(m.state, limitOf(marker))
	if simbug.On(simbug.NeverDead) {
		m.to = ready
	}
	m.spread = m.to == ready && !q.strict && m.state.mayHaveLostSession()
	m.state.loseWorker(sessionEnded)
	return m, nil
}
