package inspect

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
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
	return a.explainWith(ctx, r, limit, build)
}

// explainWith builds an explanation. The caller must have checked read access to the subject.
func (a *API) explainWith(ctx context.Context, r *reader, limit int, build func(explain.Source) (explain.Timeline, error)) (any, error) {
	src := explain.Source{
		Store: r.view.KV, At: r.at, Limit: limit, Readable: r.readable, ReadableParts: r.permit.Readable, Catalog: a.catalogFor(r),
		Recall: func(revs []int64) *explain.Memory { return a.readJournals(ctx, r, revs) },
	}
	if server := a.dns(); server != nil {
		src.Zone = server.Zone()
	}
	t, err := build(src)
	if r.Stale {
		t.Bounds = append(t.Bounds, phrase.New("bound.stale"))
	}
	if !r.AsOf.IsZero() {
		t.Bounds = append(t.Bounds, phrase.New("bound.coarse", "time", r.AsOf))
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
	limit := q.limit(50)
	given, id, one := strings.Cut(q.required("name"), "/")
	if one {
		_, err := registry.ParseRef(registry.Label(given) + "/" + id)
		q.check("name", err)
	}
	r, ref, renamed, err := a.readService(ctx, q, "name", given)
	if err != nil {
		return nil, err
	}
	ref.ID = strings.ToLower(id)
	return a.explainWith(ctx, r, limit, func(s explain.Source) (explain.Timeline, error) {
		t, err := explain.Service(ctx, s, ref)
		if renamed {
			known := phrase.New("service.known_as", "name", given, "service", hostrecord.ServiceName(ref.NS, ref.Svc))
			t.Summary = slices.Insert(t.Summary, 0, explain.Finding{Phrase: known})
		}
		return t, err
	})
}

// catalogFor returns the member's catalog if r shows the present, and otherwise nil.
func (a *API) catalogFor(r *reader) *catalog.Snapshot {
	if r.Rev != r.NewestRev || a.registry == nil {
		return nil
	}
	return a.registry.Snapshot()
}

// readService returns a reader and the service that the value of a parameter refers to. If no
// service is stored under that name, it may also be a service's original name or a DNS alias. The
// result renamed is set in that case. The caller must be allowed to read the service's instances.
func (a *API) readService(
	ctx context.Context, q *query, parameter, name string,
) (r *reader, ref registry.Ref, renamed bool, err error) {
	if r, err = a.read(ctx, q); err != nil {
		return nil, ref, false, err
	}
	var invalid error
	ref.NS, ref.Svc, invalid = registry.ParseService(name)
	if invalid != nil || !r.hasService(ref) {
		others := []registry.Ref{{NS: registry.DefaultNamespace, Svc: registry.Label(name)}}
		if dot := strings.LastIndexByte(name, '.'); dot > 0 {
			others = append(others, registry.Ref{NS: strings.ToLower(name[dot+1:]), Svc: registry.Label(name[:dot])})
		}
		if snap := a.catalogFor(r); snap != nil {
			if v, _ := snap.AliasHolder(strings.ToLower(name)); v != nil &&
				r.readable(point(registry.ServiceKey(v.NS, v.Name))) {
				others = append(others, registry.Ref{NS: v.NS, Svc: v.Name})
			}
		}
		if i := slices.IndexFunc(others, r.hasService); i >= 0 {
			return r, others[i], true, nil
		}
	}
	q.check(parameter, invalid)
	if q.err != nil {
		return nil, ref, false, q.err
	}
	if !r.readable(prefix(ref.InstanceKey())) {
		return nil, ref, false, newError(http.StatusForbidden, "permission", "what", []byte(ref.InstanceKey()))
	}
	return r, ref, false, nil
}

// hasService reports whether the caller may read a service's instances, and the store has a trace of
// the service that the caller may read.
func (r *reader) hasService(ref registry.Ref) bool {
	instances := prefix(ref.InstanceKey())
	if ref.Svc == "" || !r.readable(instances) {
		return false
	}
	for range r.at.Deleted(instances) {
		return true
	}
	return r.at.Count(instances) > 0 || r.count(point(registry.ServiceKey(ref.NS, ref.Svc))) > 0 ||
		r.at.Count(point(hostrecord.VanishedKey(ref.NS, ref.Svc))) > 0
}
