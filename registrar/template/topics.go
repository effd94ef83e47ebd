package template

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/retry"
)

const (
	// fetchTimeout limits the wait for the topics that one rendering lacked. It is longer than for a
	// lookup, because no client is waiting and a template may need many topics.
	fetchTimeout = 10 * time.Second
	// maxTopics is the number of topics above which a template follows the whole registry instead.
	// It leaves most of a stream's topics to lookups and other templates.
	maxTopics = 2048
)

// knows records that the template reads the topics, and reports whether the snapshot has them all.
// If it does not, the rendering goes on only to find further topics, and its output is discarded.
func (p *pass) knows(topics ...catalog.Topic) bool {
	all := true
	for _, t := range topics {
		p.topics[t] = true
		if !p.snap.Knows(t) {
			all, p.incomplete = false, true
		}
	}
	return all
}

// renderKnown renders the template from a snapshot that has everything that the template reads. What
// a template reads can depend on earlier results, so this may take several rounds.
func (w *worker) renderKnown(ctx context.Context, snap *catalog.Snapshot) (p *pass, out []byte, err error) {
	wanted := map[catalog.Topic]bool{}
	for {
		p = newPass(ctx, w, snap)
		out, err = p.render()
		if !p.incomplete && w.awaitFirstProbes(ctx, p) {
			snap = w.cfg.Catalog.Snapshot()
			continue
		}
		if !p.incomplete {
			// A template that failed may not have reached all of its queries.
			w.pin(p.topics, err == nil)
			if err == nil {
				err = p.refuseBlank(out)
			}
			return p, out, err
		}
		maps.Copy(wanted, p.topics)
		w.pin(wanted, false)
		if snap, err = w.fetch(ctx, wanted); err != nil {
			return nil, nil, unknownError(fmt.Sprintf("%v; the output file is left unchanged", err))
		}
	}
}

// awaitFirstProbes waits after the first rendering if that has read suspects, and reports whether it did.
// The catalog only begins to probe them then, so the file would otherwise be written twice.
func (w *worker) awaitFirstProbes(ctx context.Context, p *pass) bool {
	if w.warm || len(p.read) == 0 {
		return false
	}
	w.warm = true
	return len(p.snap.Suspects(slices.Collect(maps.Keys(p.read))...)) > 0 && retry.Sleep(ctx, time.Second)
}

func (w *worker) fetch(ctx context.Context, topics map[catalog.Topic]bool) (*catalog.Snapshot, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	return w.cfg.Catalog.Require(ctx, slices.Collect(maps.Keys(bounded(topics)))...)
}

// bounded returns the topics, or the whole registry in place of too many.
func bounded(topics map[catalog.Topic]bool) map[catalog.Topic]bool {
	if len(topics) > maxTopics {
		return map[catalog.Topic]bool{catalog.AllTopic(): true}
	}
	return topics
}

// pin makes the catalog keep the topics. If only is set, it releases the worker's other topics.
func (w *worker) pin(topics map[catalog.Topic]bool, only bool) {
	topics = bounded(topics)
	for t := range topics {
		if w.pins[t] == nil {
			w.pins[t] = w.cfg.Catalog.Pin(t)
		}
	}
	for t, release := range w.pins {
		if only && !topics[t] {
			release()
			delete(w.pins, t)
		}
	}
}
