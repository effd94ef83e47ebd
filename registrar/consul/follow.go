package consul

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// fetchTimeout limits the wait for the parts of the registry that a partial catalog lacks.
const fetchTimeout = time.Second

// A read describes a lookup.
type read struct {
	topic
	// needs returns the catalog's topics that build reads from the view.
	needs func(consulview.View) []catalog.Topic
	build func(selection) (any, error)
}

func everything(consulview.View) []catalog.Topic { return []catalog.Topic{catalog.AllTopic()} }

// An unknownError lists topics that a permitted request needs and that a snapshot lacks.
type unknownError []catalog.Topic

func (e unknownError) Error() string { return fmt.Sprintf("this agent has not read %v yet", e[0]) }

// checkKnown returns an unknownError unless both the catalog's snapshot and the one that the indexes
// describe know the topics. Either may be the first to have them, or to have dropped them. A blocking
// query pins the topics, because it may not read them again for minutes.
func (a *API) checkKnown(r *request, topics []catalog.Topic, snaps ...*catalog.Snapshot) error {
	var unknown unknownError
	for _, t := range topics {
		if r.pins != nil && r.pins[t] == nil {
			r.pins[t] = a.cfg.Catalog.Pin(t)
		}
		for _, snap := range snaps {
			if !snap.Knows(t) {
				unknown = append(unknown, t)
				break
			}
		}
	}
	if unknown != nil {
		return unknown
	}
	return nil
}

// unpin releases the topics that a blocking query has pinned.
func (r *request) unpin() {
	for _, release := range r.pins {
		release()
	}
}

// load returns the state of the topic waitFor, and the part of its snapshot that the request may
// see. If the caller may read something that the catalog lacks, load fetches it.
func (a *API) load(r *request, q read, waitFor topic) (state, selection, error) {
	s := a.indexes.stateOf(a.cfg.Catalog, waitFor)
	sel, err := a.selection(r, q, s.snap)
	unknown, lacks := errors.AsType[unknownError](err)
	if !lacks {
		return s, sel, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), fetchTimeout)
	defer cancel()
	for ; lacks; unknown, lacks = errors.AsType[unknownError](err) {
		if err := a.fetch(ctx, unknown); err != nil {
			return s, sel, readFailure(err)
		}
		s = a.indexes.stateOf(a.cfg.Catalog, waitFor)
		sel, err = a.selection(r, q, s.snap)
	}
	return s, sel, err
}

// fetch waits until the catalog and the indexes have the topics.
func (a *API) fetch(ctx context.Context, topics unknownError) error {
	published, leave := a.indexes.subscribe(topic{kind: snapshots})
	defer leave()
	for ctx.Err() == nil {
		if _, err := a.cfg.Catalog.Require(ctx, topics...); err != nil {
			return err
		}
		if a.checkKnown(&request{}, topics, a.indexes.latest(a.cfg.Catalog).snap) == nil {
			return nil
		}
		select {
		case <-published:
		case <-ctx.Done():
		}
	}
	return topics
}

// zoneOf returns the zone of the node that the parameter "near" names. It falls back to the agent's
// own zone, also if the node cannot be fetched, because the zone affects only the order.
func (a *API) zoneOf(s selection, near string) string {
	snap, node := s.Snapshot, consulnode.Label(near)
	if !s.Redacted && near != "_agent" && !snap.Knows(catalog.NodeTopic("", node)) {
		ctx, cancel := context.WithTimeout(s.request.Context(), fetchTimeout)
		defer cancel()
		if fetched, err := a.cfg.Catalog.Require(ctx, s.NodeTopic(node)); err == nil {
			if v, err := consulview.In(fetched, s.DC); err == nil {
				snap = v.Snapshot
			}
		}
	}
	if there := snap.Node(node); len(there) > 0 && !s.Redacted {
		return there[0].Instance.Locality.Zone
	}
	return a.cfg.Registrar.Config().Node.Locality.Zone
}
