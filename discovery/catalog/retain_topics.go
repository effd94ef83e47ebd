package catalog

import (
	"bytes"
	"encoding/json"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/protocol/follow"
)

// A retainedEntry is a retained instance, host or name in the file of followed topics, which lists
// it with each topic that it belongs to.
type retainedEntry struct {
	Record []byte    `json:"record"`
	Since  time.Time `json:"since"`
}

func (e retainedEntry) equal(o retainedEntry) bool {
	return e.Since.Equal(o.Since) && bytes.Equal(e.Record, o.Record)
}

// retainedEntries returns what the snapshot retains for a topic.
func (s *Snapshot) retainedEntries(t Topic) (entries []retainedEntry) {
	if !s.retaining() {
		return nil
	}
	add := func(r *follow.Record, since time.Time) {
		raw, _ := r.Append(nil)
		entries = append(entries, retainedEntry{raw, since})
	}
	instances, nodes := s.contentOf(t)
	for _, i := range instances {
		if since := s.retainedSince(i); !since.IsZero() {
			add(i.Record(), since)
		}
		nodes = append(nodes, i.Instance.Node)
	}
	slices.Sort(nodes)
	for _, node := range slices.Compact(nodes) {
		if h, _ := s.hosts.get(node); !h.RetainedSince.IsZero() {
			add(&follow.Record{Kind: follow.Host, ID: node, Addr: h.Addr, Details: h.details.Encode()}, h.RetainedSince)
		}
	}
	if t == NamesTopic("") {
		for n := range s.Names("") {
			if !n.RetainedSince.IsZero() {
				value, _ := json.Marshal(n) // plain values always marshal
				add(&follow.Record{Kind: follow.Name, NS: n.NS, Svc: n.Name, Value: value}, n.RetainedSince)
			}
		}
	}
	return entries
}

// retainEntries is the inverse of Snapshot.retainedEntries.
func (b *builder) retainEntries(entries []retainedEntry, rev int64) {
	for _, e := range entries {
		r, _ := follow.DecodeRecord(e.Record) // checked when the file was read
		switch it, since := newItem(&r), notAfterNow(e.Since); {
		case it.view != nil && !it.view.Instance.Worker:
			b.retain(it.view, since, rev)
		case it.summary != nil:
			b.retainName(*it.summary, since)
		case it.Kind == follow.Host:
			b.retainHost(it.ID, it.host, since)
		}
	}
}
