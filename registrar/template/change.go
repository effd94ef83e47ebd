package template

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/sdk"
)

// Each file of a group remembers the edits of its input that its program has not accepted yet.
// Files that share an edit form a change, and are installed and taken back together:
//
//	revision 10 writes cert and key   cert {10}, key {10}       key fails its check, so cert waits
//	revision 11 writes limits         limits {11}               limits is installed
//	revision 12 writes key            cert {10}, key {10, 12}   cert and key are installed
//
// The shortest wait of the changed files applies, and the longest timeout of the group. If the
// command fails for several changes at once, it is run with fewer of them (reject.go).

// An edit is a write of keys, or of one service, in a revision from From to To. These differ if the
// exact revision is unknown, as for a key that was deleted or written twice.
type edit struct {
	Service string `json:"service,omitempty"`
	From    int64  `json:"from"`
	To      int64  `json:"to"`
}

func (e edit) overlaps(o edit) bool {
	return e.Service == o.Service && e.From <= o.To && o.From <= e.To
}

// maxEdits bounds the edits of a file that stays out of date.
const maxEdits = 256

// inputs is what a worker of a group has seen at its last rendering.
type inputs struct {
	keys map[span][]sdk.KV
	snap *catalog.Snapshot
	// unknown is set if the cluster has failed to return one of the keys since.
	unknown bool
}

// readEarlierKeys reads the keys of the last rendering that a failed one has not reached.
func (w *worker) readEarlierKeys(ctx context.Context, failed bool) {
	w.seen.unknown = false
	if !failed || w.cfg.Catalog.Staleness() > 0 {
		return
	}
	w.keys.begin()
	for s := range w.seen.keys {
		if _, read := w.keys.read[s]; !read && !w.seen.unknown {
			_, err := w.keys.get(ctx, s)
			w.seen.unknown = isWaiting(err)
		}
	}
}

// observe records the edits since the file's last rendering, and reports whether there were any.
func (d *draft) observe() bool {
	w, state := d.w, d.w.state
	var edits []edit
	if w.keys.rev != 0 && !w.seen.unknown {
		if state.KeysRev > w.keys.rev { // the cluster was restored
			state.KeysRev, state.Edits, w.seen.keys = 0, nil, nil
		}
		edits = w.keyEdits(isWaiting(d.err))
		w.seen.keys, state.KeysRev = maps.Clone(w.keys.read), w.keys.rev
	}

	if p := d.pass; p != nil {
		// Services change all the time, so a file that had already failed must not stall the others.
		status := w.status.Load().State
		if before := w.seen.snap; before != nil && status != stateFailed && status != stateWaiting {
			for name := range p.read {
				if before.Service(name.NS, name.Name) != p.snap.Service(name.NS, name.Name) {
					edits = append(edits, edit{name.NS + "/" + name.Name, p.snap.Rev(), p.snap.Rev()})
				}
			}
		}
		w.seen.snap = p.snap
	}

	if !d.pending() {
		state.Edits = nil
		return len(edits) > 0
	}
	for _, e := range edits {
		if !slices.Contains(state.Edits, e) {
			state.Edits = append(state.Edits, e)
		}
	}
	if extra := len(state.Edits) - maxEdits; extra > 0 {
		state.Edits = slices.Delete(state.Edits, maxEdits/2, maxEdits/2+extra)
	}
	if len(edits) > 0 {
		state.save()
	}
	return len(edits) > 0
}

// keyEdits compares the cached keys with those of the last rendering. The argument waiting says
// whether the rendering lacked some input.
func (w *worker) keyEdits(waiting bool) (edits []edit) {
	since := w.state.KeysRev
	deletion := edit{From: since + 1, To: w.keys.rev}
	for s, kvs := range w.keys.read {
		before, known := w.seen.keys[s]
		versions := make(map[string]int64, len(before))
		for _, kv := range before {
			versions[kv.Key] = kv.Version
		}

		for _, kv := range kvs {
			if kv.ModRevision > since {
				e := edit{From: kv.ModRevision, To: kv.ModRevision}
				if known && kv.Version != versions[kv.Key]+1 {
					e.From = since + 1
				}
				edits = append(edits, e)
			}
			delete(versions, kv.Key)
		}

		// After a restart, only a rendering that no longer works reveals a deletion.
		vanished := w.seen.keys == nil && waiting && len(kvs) == 0 && since > 0 && len(w.state.Edits) == 0
		if (len(versions) > 0 || vanished) && deletion.From <= deletion.To {
			edits = append(edits, deletion)
		}
	}
	return edits
}

// pending reports whether the program has yet to accept the file's present input.
func (d *draft) pending() bool { return d.err != nil || d.differs || d.w.state.ReloadDue }

func (d *draft) changedWith(o *draft) bool {
	if !d.pending() || !o.pending() {
		return false
	}
	if d.w.seen.unknown && len(o.w.state.Edits) > 0 || o.w.seen.unknown && len(d.w.state.Edits) > 0 {
		return true
	}
	return slices.ContainsFunc(d.w.state.Edits, func(e edit) bool {
		return slices.ContainsFunc(o.w.state.Edits, e.overlaps)
	})
}

// blocks reports whether d has failed in a way that makes o wait. A file that does not exist cannot
// disagree with one that does, and one that still lacks its input may never be meant for this host.
func (d *draft) blocks(o *draft) bool {
	return d.err != nil && (d.old != nil || o.old == nil && !isWaiting(d.err))
}

// A change holds the drafts of files that go in and out together.
type change struct {
	drafts []*draft
	// due is set if one of the files is due, which makes all of them due.
	due bool
	// rejected is set if the command has already rejected all the new content.
	rejected bool
	checked  bool
}

func (c *change) writesKeys() bool {
	return slices.ContainsFunc(c.drafts, func(d *draft) bool {
		return slices.ContainsFunc(d.w.state.Edits, func(e edit) bool { return e.Service == "" })
	})
}

func splitIntoChanges(drafts []*draft) (changes []*change) {
	for rest := slices.Clone(drafts); len(rest) > 0; {
		c := &change{drafts: []*draft{rest[0]}}
		rest = rest[1:]
		for i := 0; i < len(c.drafts); i++ {
			rest = slices.DeleteFunc(rest, func(d *draft) bool {
				joins := c.drafts[i].changedWith(d)
				if joins {
					c.drafts = append(c.drafts, d)
				}
				return joins
			})
		}

		c.due = slices.ContainsFunc(c.drafts, func(d *draft) bool { return d.due })
		c.rejected = slices.ContainsFunc(c.drafts, (*draft).wasRejected) &&
			!slices.ContainsFunc(c.drafts, func(d *draft) bool { return d.differs && !d.wasRejected() })
		for _, d := range c.drafts {
			d.due = c.due
		}
		changes = append(changes, c)
	}
	return changes
}

// check runs the checks of the change's files, and marks those as ready that may be installed.
func (c *change) check(ctx context.Context) {
	c.checked = true
	for _, d := range c.drafts {
		d.due = true
		if d.differs {
			d.err = d.w.verify(ctx, d.out, d.pass.keys)
		}
	}

	failed := slices.DeleteFunc(slices.Clone(c.drafts), func(d *draft) bool { return d.err == nil })
	for _, d := range c.drafts {
		i := slices.IndexFunc(failed, func(f *draft) bool { return f.blocks(d) })
		if d.err == nil && d.differs && i >= 0 {
			d.err = waitsFor(failed[i])
		}
		d.ready = d.usable && d.err == nil
	}
}

func waitsFor(d *draft) error {
	return fmt.Errorf("the output file waits for %s, which changed with it and cannot be installed", d.w.Dest)
}
