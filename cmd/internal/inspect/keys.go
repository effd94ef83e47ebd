package inspect

import (
	"bytes"
	"context"
	"iter"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

const (
	previewBytes = 80
	maxSearched  = 500_000 // maximum number of keys that one search examines in key order
	maxBytes     = 4 << 20 // maximum total size of the keys and values in a page
)

type keyList struct {
	Head
	Count   int64      `json:"count"`
	Entries []keyEntry `json:"entries"`
	Next    []byte     `json:"next,omitempty"`
}

type keyEntry struct {
	Key    []byte `json:"key"`
	Folder bool   `json:"folder,omitempty"`
	Count  int64  `json:"count,omitempty"`
	versionInfo
	ModRev  int64     `json:"mod_rev,omitempty"`
	Time    time.Time `json:"time,omitzero"`
	Preview []byte    `json:"preview,omitempty"`
}

// listedKey describes a key in a list. The time comes only from this member's journal, so that an
// unreachable member does not delay each page.
func (a *API) listedKey(rec mvcc.Record) keyEntry {
	e := keyEntry{Key: rec.Key(), versionInfo: describe(rec), ModRev: rec.ModRevision(), Preview: preview(rec)}
	if w, ok := a.member.Journal.Lookup(e.ModRev); ok {
		e.Time = w.Time
	}
	return e
}

// versionInfo describes one version of a key.
type versionInfo struct {
	Size      int    `json:"size,omitempty"`
	Version   int64  `json:"version,omitempty"`
	CreateRev int64  `json:"create_rev,omitempty"`
	Lease     string `json:"lease,omitempty"`
}

func describe(r mvcc.Record) versionInfo {
	return versionInfo{len(r.Value()), r.Version(), r.CreateRevision(), explain.LeaseID(r.Lease())}
}

func preview(r mvcc.Record) []byte { return r.Value()[:min(len(r.Value()), previewBytes)] }

// permitted calls the scan function for each part of the key range that the caller may read, and
// yields the records that the scans return.
func (r *reader) permitted(keys interval.Range, scan func(interval.Range) iter.Seq[mvcc.Record]) iter.Seq[mvcc.Record] {
	return func(yield func(mvcc.Record) bool) {
		for _, part := range r.permit.Readable(keys) {
			for rec := range scan(part) {
				if r.ctxErr() != nil || !yield(rec) {
					return
				}
			}
		}
	}
}

// The keys handler lists the keys under one prefix, treating "/" as a directory separator. It skips
// the contents of each subdirectory, so its cost depends on the page size and not on the number of
// nested keys.
func (a *API) keys(ctx context.Context, q *query) (any, error) {
	folder, search, limit := q.Get("prefix"), []byte(q.Get("search")), q.limit(200)
	flat := q.flag("flat") || len(search) > 0
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	list := keyList{Head: r.Head, Entries: []keyEntry{}}
	seen, size := 0, 0
	for from, jump := q.Get("from"), true; jump; {
		jump = false
		for rec := range r.candidates(page(folder, from), search) {
			key := rec.Key()
			if seen++; len(list.Entries) == limit || seen > maxSearched || size > maxBytes {
				list.Next = key
				break
			}
			if !bytes.Contains(key, search) {
				continue
			}
			size += len(key)
			if i := bytes.IndexByte(key[len(folder):], '/'); i >= 0 && !flat {
				sub := key[:len(folder)+i+1]
				list.Entries = append(list.Entries, keyEntry{Key: sub, Folder: true, Count: r.count(interval.Prefix(sub))})
				from, jump = interval.Prefix(sub).End()
				break
			}
			list.Entries = append(list.Entries, a.listedKey(rec))
		}
	}
	if len(search) > 0 || q.Get("from") != "" || list.Next != nil {
		list.Count = r.count(prefix(folder))
		return list, nil
	}
	// This page lists everything under the prefix, so the total is the sum over its entries. That
	// is cheaper than calling r.count, which visits every key again when it reads an old revision.
	for _, e := range list.Entries {
		list.Count += max(e.Count, 1)
	}
	return list, nil
}

type deletedList struct {
	Head
	Entries []deletedKey    `json:"entries"`
	Next    []byte          `json:"next,omitempty"`
	Missing []phrase.Phrase `json:"missing"`
}

type deletedKey struct {
	Key        []byte          `json:"key"`
	DeletedRev int64           `json:"deleted_rev"`
	LastRev    int64           `json:"last_rev,omitempty"`
	Size       int             `json:"size,omitempty"`
	Preview    []byte          `json:"preview,omitempty"`
	By         *explain.Writer `json:"by,omitempty"`
}

func (a *API) deleted(ctx context.Context, q *query) (any, error) {
	limit := q.limit(200)
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	list, size := deletedList{Head: r.Head, Entries: []deletedKey{}}, 0
	var revs []int64
	for tomb := range r.permitted(page(q.Get("prefix"), q.Get("from")), r.at.Deleted) {
		if len(list.Entries) == limit || size > maxBytes {
			list.Next = tomb.Key()
			break
		}
		d := deletedKey{Key: tomb.Key(), DeletedRev: tomb.ModRevision()}
		for rec := range r.at.Versions(d.Key) {
			if rec.Version() != 0 {
				d.LastRev, d.Size, d.Preview = rec.ModRevision(), len(rec.Value()), preview(rec)
				break
			}
		}
		list.Entries, revs, size = append(list.Entries, d), append(revs, d.DeletedRev), size+len(d.Key)
	}
	memory := a.readJournals(ctx, r, revs)
	for i, rev := range revs {
		list.Entries[i].By = memory.Writer(rev)
	}
	list.Missing = memory.Missing
	return list, nil
}

type versionList struct {
	Head
	Versions []version       `json:"versions"`
	NextRev  int64           `json:"next_rev,omitempty"`
	Missing  []phrase.Phrase `json:"missing"`
}

type version struct {
	Rev     int64 `json:"rev"`
	Deleted bool  `json:"deleted,omitempty"`
	versionInfo
	Value []byte          `json:"value,omitempty"`
	By    *explain.Writer `json:"by,omitempty"`
}

func (a *API) history(ctx context.Context, q *query) (any, error) {
	key, limit := q.required("key"), q.limit(50)
	r, err := a.readAll(ctx, q, point(key))
	if err != nil {
		return nil, err
	}
	list, size := versionList{Head: r.Head, Versions: []version{}}, 0
	var revs []int64
	for rec := range r.at.Versions([]byte(key)) {
		if len(revs) == limit || size > maxBytes {
			list.NextRev = max(rec.ModRevision(), r.OldestRev)
			break
		}
		list.Versions = append(list.Versions, version{Rev: rec.ModRevision(), Deleted: rec.Version() == 0, versionInfo: describe(rec), Value: rec.Value()})
		revs, size = append(revs, rec.ModRevision()), size+len(rec)
	}
	memory := a.readJournals(ctx, r, revs)
	for i, rev := range revs {
		list.Versions[i].By = memory.Writer(rev)
	}
	list.Missing = memory.Missing
	return list, nil
}

// revision converts between revisions and times. The response omits the revision's author, because
// the caller may not be allowed to read the keys that were written.
func (a *API) revision(ctx context.Context, q *query) (any, error) {
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	w, ok := a.member.Journal.Lookup(r.Rev)
	if !ok {
		w = a.readJournals(ctx, r, []int64{r.Rev}).Writes[r.Rev]
	}
	return struct {
		Head
		Time time.Time `json:"time,omitzero"`
	}{r.Head, w.Time}, nil
}
