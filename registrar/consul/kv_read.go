package consul

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
	"github.com/musterhq/muster/sdk"
)

// A pair is a key in Consul's form.
type pair struct {
	LockIndex                uint64
	Key                      string
	Flags                    uint64
	Value                    []byte
	Session                  string `json:",omitempty"`
	CreateIndex, ModifyIndex int64
}

// A listing is the content of a key range at one revision. All its revision numbers (rev, index and
// those in pairs) are expressed as Consul indexes. A Consul index is a revision plus an offset; see
// the type numbering.
type listing struct {
	pairs      []pair
	rev, index int64
	offset     int64
	content    rangeContent
	age        time.Duration // 0 if the listing is known to be current

	spans    []keySpan // the keys that were read
	narrowed bool      // spans has only the keys that the caller may read
	subject  keyRange  // identifies the listing in API.rangeIndexes
}

// sizeOf returns the approximate memory that pairs take.
func sizeOf(pairs []pair) (n int) {
	for _, p := range pairs {
		n += pairOverhead + len(p.Key) + len(p.Value)
	}
	return n
}

// pairOverhead is the approximate size of a pair without its key and value.
const pairOverhead = 96

// list reads a range. If the caller may read only parts of a prefix, it reads those, as Consul does.
func (a *API) list(ctx context.Context, k keyRange, d detail, stale bool) (listing, error) {
	q := keyQuery{
		ranges: []keyRange{k}, keysOnly: d.keysOnly, separator: d.separator, flags: !d.keysOnly, locks: !d.keysOnly,
	}
	age := a.allowStale(&q, stale)
	var s keySnapshot
	err := relaylimit.ReadForClient(ctx, func(ctx context.Context) (err error) {
		if s, err = a.readKeys(ctx, q); !k.prefix || !errors.Is(err, sdk.ErrPermissionDenied) {
			return err
		}
		denial := err
		if q.within, err = a.readableKeys(ctx); q.within == nil {
			return cmp.Or(err, denial)
		}
		s, err = a.readKeys(ctx, q)
		return err
	})
	if err != nil {
		return listing{}, err
	}
	l := listing{rev: s.rev + s.offset, offset: s.offset, age: age, spans: q.spans(), narrowed: q.within != nil, subject: k}
	var scope uint64
	if l.narrowed {
		l.subject.key = fmt.Sprintf("/%q%s", fairshare.User(ctx), k.key) // no key begins with a slash
		scope = maphash.String(rangeSeed, fmt.Sprintf("%q", l.spans))
	}
	var newest int64
	pairs, count := s.pairs()
	for _, p := range pairs {
		newest = max(newest, p.ModifyIndex)
	}
	l.pairs, l.content = pairs, rangeContent{s.history, count, newest, scope}
	if k.prefix || len(l.pairs) == 0 {
		l.index = a.rangeIndexes.observe(l.subject, l.content, l.rev)
	} else {
		l.index = newest
		a.rangeIndexes.supersede(k, l.content, l.rev) // its next absence needs a new index
	}
	return l, nil
}

// allowStale makes q a serializable read, which works even if the member has no quorum, if stale is
// set and the outage is short enough. It returns the age to report for the result.
func (a *API) allowStale(q *keyQuery, stale bool) time.Duration {
	outage := a.cfg.Catalog.Staleness()
	if q.serializable = stale && outage <= a.cfg.MaxStale; q.serializable {
		return outage
	}
	return 0
}

func (a *API) getKeys(r *request) error {
	keysOnly := r.query.Has("keys")
	recurse, err := r.flag("recurse")
	if err != nil {
		return err
	}
	k, err := a.keyRange(r, keysOnly || recurse)
	if err != nil {
		return err
	}
	b, err := r.blocking()
	if err != nil {
		return err
	}
	k = a.intendedKey(r.Context(), k, b.stale)
	d := detail{keysOnly: keysOnly}
	if keysOnly {
		//nolint:misspell // Consul also accepts the spelling of its first releases
		d.separator = cmp.Or(r.query.Get("separator"), r.query.Get("seperator"))
	}
	l, err := a.awaitListing(r.Context(), k, d, b)
	if err != nil {
		return err
	}
	if l.narrowed { // whether or not there are other keys
		r.w.Header().Set("X-Consul-Results-Filtered-By-Acls", "true")
	}
	r.setIndexHeaders(l.index, l.age)
	switch {
	case len(l.pairs) == 0 && (!keysOnly || k.key != ""):
		r.w.WriteHeader(http.StatusNotFound)
	case keysOnly:
		names := keyNames(l.pairs, k.key, d.separator)
		if len(names) > maxBufferedReply/pairOverhead {
			return streamList(r, []string{}, names)
		}
		return r.reply(names)
	case r.query.Has("raw") && !k.prefix:
		r.w.Header().Set("Content-Security-Policy", "sandbox")
		r.send("text/plain", l.pairs[0].Value)
	case sizeOf(l.pairs) > maxBufferedReply:
		return streamList(r, []pair{}, l.pairs)
	default:
		return r.reply(l.pairs)
	}
	return nil
}

// intendedKey returns k without repeated slashes and dot segments, if only that form exists. Consul
// redirects reads to it, so programs get away with joining "app/" and "/limit".
func (a *API) intendedKey(ctx context.Context, k keyRange, stale bool) keyRange {
	exists := func(k keyRange) bool {
		l, err := a.list(ctx, k, detail{keysOnly: true}, stale)
		return err == nil && len(l.pairs) > 0
	}
	if clean := (keyRange{cleanPath("/" + k.key)[1:], k.prefix}); clean != k && clean.key != "" && !exists(k) && exists(clean) {
		return clean
	}
	return k
}

// keyNames returns the keys of pairs, without duplicates. Each key is truncated after the first
// occurrence of separator that follows prefix.
func keyNames(pairs []pair, prefix, separator string) []string {
	out := []string{}
	for _, p := range pairs {
		if folder, _, found := strings.Cut(p.Key[len(prefix):], separator); found && separator != "" {
			p.Key = prefix + folder + separator
		}
		out = append(out, p.Key)
	}
	return slices.Compact(out)
}
