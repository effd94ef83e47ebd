package template

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
)

// loadGrace is how long a rendering waits for a replica to load. After that, the file is rendered
// without the replica.
const loadGrace = 5 * time.Second

// noteStale records that the rendering uses input that may be outdated.
func (p *pass) noteStale(format string, args ...any) {
	p.stale = append(p.stale, fmt.Sprintf(format, args...))
}

// noteLink adds a note to the status if the replica of dc is stale.
func (p *pass) noteLink(dc string) {
	if link, _ := p.snap.Link(dc); link.Stale {
		p.noteStale("the replica of data centre %s is stale: see 'muster ctl dc list'", dc)
	}
}

// computeOrLast calls the "compute" function, which reads from the data centre that q names, and
// returns its result. If that data centre has no usable replica, computeOrLast returns the previous
// result instead, from which the installed file was rendered. If there is no previous result, it
// returns the zero value.
func computeOrLast[T any](p *pass, key string, q query, compute func() T) (result T, err error) {
	if q.unavailable == nil {
		result = compute()
		if q.remote {
			p.noteLink(q.dc)
			p.remote[key], err = json.Marshal(result)
		}
		return result, err
	}
	link, _ := p.snap.Link(q.dc)
	loading := !link.Expired && !errors.Is(q.unavailable, catalog.ErrUnknownDC)
	// Keep the saved lists for this query. The template function "services" has one list per
	// service, so its key is matched as a prefix.
	for k, list := range p.w.state.Lists {
		if k == key || strings.HasSuffix(key, " ") && strings.HasPrefix(k, key) {
			p.lists[k] = list
		}
	}
	last, known := p.w.state.Remote[key]
	if list, kept := p.lists[key]; !known && kept { // state saved by an earlier release
		last, err = json.Marshal(list)
		known = err == nil
	}
	if !known || json.Unmarshal(last, &result) != nil {
		p.noteMissing(q.unavailable, loading)
		return *new(T), nil
	}
	p.remote[key] = last
	if !loading && !p.w.retains() {
		p.noteStale("%v; the output file lists no instances from that data centre", q.unavailable)
		return *new(T), nil
	}
	p.noteStale("%v; the output file keeps the last known instances from that data centre", q.unavailable)
	return result, nil
}

// noteMissing records that a query has an empty result only because a replica is unusable.
func (p *pass) noteMissing(cause error, loading bool) {
	p.missing, p.loading = cmp.Or(p.missing, cause), p.loading || loading
	p.noteStale("%v; the output file lists no instances from that data centre", cause)
}

// awaitReplicas decides whether output may be installed although the replica of some data centre is
// missing. It returns an error, meaning "not yet", if no service query at all was answered, or if
// the replica may finish loading soon.
func (w *worker) awaitReplicas(p *pass) error {
	if !p.loading {
		w.loadingSince = time.Time{}
	} else if w.loadingSince.IsZero() {
		w.loadingSince = time.Now()
	}
	if p.missing != nil && (!p.followed || p.loading && time.Since(w.loadingSince) < loadGrace) {
		return unknownError(p.missing.Error())
	}
	return nil
}
