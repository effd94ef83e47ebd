package httpapi

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
)

// A topicSource is a Source whose snapshots may be partial. *catalog.Catalog implements it.
type topicSource interface {
	Require(ctx context.Context, topics ...catalog.Topic) (*catalog.Snapshot, error)
	Pin(topics ...catalog.Topic) (release func())
}

// topicTimeout is how long a request waits for topics that the source does not follow yet.
const topicTimeout = time.Second

// topicsOf returns the topics of the named services. The zero name stands for all services.
func topicsOf(names ...catalog.ServiceName) []catalog.Topic {
	topics := make([]catalog.Topic, len(names))
	for i, n := range names {
		topics[i] = catalog.AllTopic()
		if n != (catalog.ServiceName{}) {
			topics[i] = catalog.ServiceTopic(n.NS, n.Name)
		}
	}
	return topics
}

// require returns the latest snapshot, which knows the topics, or nil before the first sync. It may
// make the source subscribe to the topics, so check the caller's permissions first.
func (a *API) require(ctx context.Context, topics ...catalog.Topic) (*catalog.Snapshot, error) {
	s := a.cfg.Source.Snapshot()
	if s == nil {
		return s, nil
	}
	err := checkKnown(s, topics)
	source, ok := a.cfg.Source.(topicSource)
	if err == nil || !ok {
		return s, err
	}
	ctx, cancel := context.WithTimeout(asMember(ctx), topicTimeout)
	defer cancel()
	if s, err = source.Require(ctx, topics...); err != nil {
		// Keep only the text. A permission error concerns the source's user, not the caller.
		return nil, httpx.Errorf(http.StatusServiceUnavailable, "%s; try again, or ask a member", err.Error())
	}
	return s, nil
}

// checkKnown returns an error unless s knows all of the topics.
func checkKnown(s *catalog.Snapshot, topics []catalog.Topic) error {
	if i := slices.IndexFunc(topics, func(t catalog.Topic) bool { return !s.Knows(t) }); i >= 0 {
		return httpx.Errorf(http.StatusServiceUnavailable, "%v is %w yet; try again, or ask a member", topics[i], catalog.ErrNotFollowed)
	}
	return nil
}

// pin makes the source follow the topics until release is called.
func (a *API) pin(topics []catalog.Topic) (release func()) {
	if source, ok := a.cfg.Source.(topicSource); ok {
		return source.Pin(topics...)
	}
	return func() {}
}
