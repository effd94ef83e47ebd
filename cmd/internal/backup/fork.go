package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

// A copy of the members' disks has the cluster's history ID, so its runner may resume the same
// timeline. That is a fork. The first runner to see a segment that its cluster does not have leaves
// the timeline to the other, which has no reason to move, so the two do not follow each other.

// maxProbes bounds the listings of one call of checkTip. A full listing finds what lies further.
const maxProbes = 8

var errForked = errors.New("a copy of the cluster writes the same timeline: give each cluster its own archive")

// A sighting is the latest evidence that another cluster writes the archive.
type sighting struct {
	at   time.Time
	text string
}

// describe adds the sighting to a record that has not reported it yet.
func (s sighting) describe(r *backupstatus.Record) {
	if at := s.at.Truncate(time.Second); at.After(r.Shared) {
		r.Shared, r.Sharing = at, s.text
	}
}

// noteSighting reports that another cluster wrote the archive at the given time.
func (s *site) noteSighting(at time.Time, text string) {
	s.known.Lock()
	defer s.known.Unlock()
	if !at.After(s.known.sighting.at) {
		return
	}
	if text != s.known.sighting.text {
		s.log.Warn("another cluster writes to this archive, so a restore may need --timeline; give each cluster its own archive",
			"destination", s.vault.String(), "cause", text)
	}
	s.known.sighting = sighting{at, text}
}

// isForked reports whether the worker must leave its timeline, and add nothing to it.
func (p *progress) isForked() bool { return p.forked != "" && p.forked == p.timeline }

// leave makes the reader start a new timeline in place of one that has forked.
func (w *worker) leave(timeline string) {
	w.update(func(p *progress) { p.forked = timeline })
	w.noteSighting(time.Now(), "a copy of this cluster has continued the timeline "+timeline)
}

// isForeign reports whether the cluster's log lacks a segment's last entry, and always will. The
// result known is false if no member has answered.
func (w *worker) isForeign(ctx context.Context, s archive.Segment, history historyid.ID) (foreign, known bool) {
	v, a := w.survey(ctx, s.Anchor(), history, silenceLimit, "")
	if v == resume {
		a.feed.close()
	}
	return errors.Is(a.err, source.ErrDiverged), v != undecided
}

// checkTip leaves the timeline if a copy of the cluster has continued it. A segment that ends at
// the anchor own is known to be this cluster's. A failure of the check must not stop the backup, and
// the next full listing makes up for it.
func (w *worker) checkTip(ctx context.Context, own archive.Anchor) {
	p := w.snapshot()
	if p.uploaded == 0 || p.isForked() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 3*silenceLimit)
	defer cancel()
	tip := p.uploaded
	for range maxProbes {
		segments, err := w.vault.SegmentsAfter(ctx, p.timeline, tip)
		if err != nil || len(segments) == 0 {
			return
		}
		for _, s := range segments {
			tip = max(tip, s.Last)
			if s.Anchor() == own {
				continue
			}
			if foreign, known := w.isForeign(ctx, s, p.history); foreign {
				w.leave(p.timeline)
				return
			} else if !known {
				return
			}
		}
	}
}

// checkForOthers looks for the objects of other clusters in a listing.
func (m *maintainer) checkForOthers(ctx context.Context, c *archive.Catalog) {
	p := m.snapshot()
	own := c.Timeline(p.timeline)
	// Without a member to follow, it may be this cluster that was restored or rolled back.
	if own == nil || p.endpoint == "" || p.timeline != m.listedAt.timeline {
		return
	}
	if left := c.Timeline(p.forked); left != nil && left != own && !m.leftChecked {
		index, found := m.findConflict(ctx, left, new(uint64))
		m.leftChecked = !found || m.markConflict(ctx, left, index)
	}
	_, forked := m.findConflict(ctx, own, &m.compared)
	if tip, _ := own.Tip(); !forked && tip.Last > p.uploaded {
		forked, _ = m.isForeign(ctx, tip, p.history)
	}
	if forked {
		m.leave(own.Name)
	}
	for _, t := range c.Timelines {
		tip, ok := t.Tip()
		if !ok || !t.Start.After(own.Start) {
			continue
		}
		at := slices.MaxFunc([]time.Time{t.Start, time.Unix(0, tip.Time)}, time.Time.Compare)
		if now := time.Now(); at.After(now) {
			at = now
		}
		if t.History.Conflicts(p.history) {
			m.noteSighting(at, "another cluster has written the newer timeline "+t.Name)
		} else if foreign, _ := m.isForeign(ctx, tip, p.history); foreign {
			m.noteSighting(at, "a copy of this cluster has written the newer timeline "+t.Name)
		}
	}
}

// findConflict returns where a segment of a copy of the cluster starts to overlap another one, as
// happens if two uploads race. It looks only after the index compared, which it advances.
func (m *maintainer) findConflict(ctx context.Context, t *archive.Timeline, compared *uint64) (index uint64, found bool) {
	for i := len(t.Segments) - 1; i > 0; i-- {
		pair := t.Segments[i-1 : i+1]
		last := max(pair[0].Last, pair[1].Last)
		if pair[1].First > pair[0].Last || last <= *compared {
			continue
		}
		for _, s := range pair {
			if foreign, known := m.isForeign(ctx, s, t.History); foreign {
				index, found = pair[1].First, true
			} else if !known {
				return index, found
			}
		}
		if index != pair[1].First {
			*compared = last // logs that agree here also agree before
		}
	}
	return index, found
}

// markConflict records that t may not be restorable from the given index on, and reports whether
// it has succeeded.
func (m *maintainer) markConflict(ctx context.Context, t *archive.Timeline, index uint64) bool {
	tip, _ := t.Tip()
	failure := archive.Verification{Timeline: t.Name, LastIndex: tip.Last, Time: time.Now(), Reason: fmt.Sprintf(
		"two copies of the cluster wrote overlapping segments to %s, so its states from entry %d on may not be restorable: give each cluster its own archive", t.Name, index)}
	for _, b := range t.Bases {
		if b.Index < index {
			failure.BaseIndex = b.Index
		}
	}
	err := m.vault.MarkVerified(ctx, failure)
	m.note(ctx, opVerify, err)
	return err == nil
}
