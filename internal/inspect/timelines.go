package inspect

import (
	"context"
	"strings"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/inspect/explain"
	"github.com/musterhq/muster/internal/inspect/phrase"
	"github.com/musterhq/muster/internal/interval"
)

// Explanation is the response of the explain routes.
type Explanation struct {
	Head
	explain.Timeline
}

func (a *API) explain(ctx context.Context, q *query, subject interval.Range, build func(explain.Source) (explain.Timeline, error)) (any, error) {
	limit := q.limit(50)
	r, err := a.readAll(ctx, q, subject)
	if err != nil {
		return nil, err
	}
	t, err := build(explain.Source{
		Store: r.view.KV, At: r.at, Limit: limit, Readable: r.readable,
		Recall: func(revs []int64) *explain.Memory { return a.readJournals(ctx, r, revs) },
	})
	if r.Stale {
		t.Bounds = append(t.Bounds, phrase.New("bound.stale"))
	}
	return Explanation{r.Head, t}, err
}

func (a *API) explainKey(ctx context.Context, q *query) (any, error) {
	key := q.required("name")
	return a.explain(ctx, q, point(key), func(s explain.Source) (explain.Timeline, error) { return explain.Key(s, key), nil })
}

func (a *API) explainLock(ctx context.Context, q *query) (any, error) {
	name := strings.TrimSuffix(q.required("name"), "/")
	return a.explain(ctx, q, explain.WaitQueueKeys(name), func(s explain.Source) (explain.Timeline, error) {
		t, err := explain.Lock(s, name)
		q.check("name", err)
		return t, q.err
	})
}

func (a *API) explainService(ctx context.Context, q *query) (any, error) {
	ref, err := discovery.ParseRef(q.Get("name"))
	if strings.Contains(q.Get("name"), "/") {
		q.check("name", err)
	} else {
		ref = q.service("name")
	}
	instances := prefix(discovery.Ref{NS: ref.NS, Svc: ref.Svc}.InstanceKey())
	return a.explain(ctx, q, instances, func(s explain.Source) (explain.Timeline, error) { return explain.Service(ctx, s, ref) })
}
