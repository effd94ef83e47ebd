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

// computeOrLast returns the result of calling compute, which reads the data centre that q names. If
// that data centre has no usable replica, computeOrLast instead returns the result that the
// installed file was rendered with, or the zero value.
func computeOrLast[T any](p *pass, key string, q query, compute func() T) (result T, err error) {
	if q.unavailable == nil {
		if result = compute(); q.remote {
			p.noteLink(q.dc)
			p.remote[key], err = json.Marshal(result)
		}
		return result, err
	}
	link, _ := p.snap.Link(q.dc)
	loading := !link.Expired && !errors.Is(q.unavailable, catalog.ErrUnknownDC)
	// Carry over the saved lists. For the template function "services", key is a prefix that is
	// shared by one list per service.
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

// awaitReplicas returns an error if a rendering with missing results must not be installed yet.
// That is the case if no service query was answered, or if the missing replica may load soon.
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
