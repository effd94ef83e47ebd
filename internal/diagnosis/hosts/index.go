package hosts

import (
	"bytes"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// An Entry is one stored record. It is immutable.
type Entry[R hostrecord.Record] struct {
	// Name is the key without its prefix: a node name, or "ns/svc" for a vanished service. Anyone
	// who may write under the prefix chooses it, so it may be any string.
	Name   string
	Record R     // zero if Err is set
	Err    error // why the value cannot be decoded
	Rev    int64 // the key's mod revision
}

// NewEntry decodes a stored value. It shortens oversized texts and lists.
func NewEntry[R hostrecord.Record](name string, value []byte, rev int64) *Entry[R] {
	e := &Entry[R]{Name: name, Rev: rev}
	if r, err := hostrecord.Decode[R](value); err != nil {
		e.Err = err
	} else {
		sanitize(&r)
		e.Record = r
	}
	return e
}

// Find returns the entry with the given name from a sorted list, or nil.
func Find[R hostrecord.Record](entries []*Entry[R], name string) *Entry[R] {
	i, ok := slices.BinarySearchFunc(entries, name, func(e *Entry[R], name string) int { return strings.Compare(e.Name, name) })
	if !ok {
		return nil
	}
	return entries[i]
}

// An Index caches the decoded records of a member's store. The zero value is ready to use, and the
// methods are safe for concurrent use. An Index checks no permissions.
type Index struct {
	hosts    table[hostrecord.Host]
	vanished table[hostrecord.Vanished]
}

// Hosts returns the host records in v, sorted by name. The caller must not modify the result.
func (x *Index) Hosts(v *machine.View) []*Entry[hostrecord.Host] {
	return x.hosts.read(v, hostrecord.HostPrefix)
}

// Vanished returns the records of vanished services in v, sorted by name. The caller must not
// modify the result.
func (x *Index) Vanished(v *machine.View) []*Entry[hostrecord.Vanished] {
	return x.vanished.read(v, hostrecord.VanishedPrefix)
}

// A table holds the records under one prefix, as of the view that was read last.
type table[R hostrecord.Record] struct {
	mu      sync.Mutex
	history historyid.ID
	rev     int64
	entries []*Entry[R]
}

// read returns the records in v, and decodes only those whose mod revision has changed. Comparing
// revisions needs no history, so a compaction cannot hide a deletion, and the cost does not depend
// on the writes to other keys.
func (t *table[R]) read(v *machine.View, prefix string) []*Entry[R] {
	t.mu.Lock()
	defer t.mu.Unlock()
	known := t.entries
	if v.History != t.history {
		known = nil // a restored cluster may have used the same revisions for other writes
	} else if v.KV.Rev() == t.rev {
		return known
	}
	now, _ := v.KV.At(0) // the current revision always exists
	entries := make([]*Entry[R], 0, len(known))
	for rec := range now.Live(interval.Prefix([]byte(prefix))) {
		name := bytes.TrimPrefix(rec.Key(), []byte(prefix))
		for len(known) > 0 && known[0].Name < string(name) {
			known = known[1:]
		}
		if len(known) > 0 && known[0].Rev == rec.ModRevision() && known[0].Name == string(name) {
			entries = append(entries, known[0])
		} else {
			entries = append(entries, NewEntry[R](string(name), rec.Value(), rec.ModRevision()))
		}
	}
	t.history, t.rev, t.entries = v.History, v.KV.Rev(), entries
	return entries
}
