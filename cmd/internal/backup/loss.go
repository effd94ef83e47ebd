package backup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

// losses holds what a runner knows about history that can no longer be restored. A new base makes
// the backup work again within seconds, so without a report nobody would learn of it.
type losses struct {
	at   time.Time // of the last loss that no later listing shows
	text string

	counted     bool   // the next two fields are valid
	missing     uint64 // see backupstatus.Record
	missingText string

	timelines []archive.Timeline // only their names and bases
}

// noteLoss records a loss of which the archive keeps no evidence.
func (s *site) noteLoss(text string) {
	s.known.Lock()
	defer s.known.Unlock()
	s.known.losses.at, s.known.losses.text = time.Now(), text
}

// count notes the missing objects of a listing.
func (l *losses) count(c *archive.Catalog) {
	l.counted, l.missing, l.timelines = true, 0, nil
	for _, t := range c.Timelines {
		l.timelines = append(l.timelines, archive.Timeline{Name: t.Name, Bases: t.Bases})
	}
	missing := c.Missing()
	for _, m := range missing {
		l.missing += m.Last - m.First + 1
		l.missingText = m.Error()
	}
	if len(missing) > 1 {
		l.missingText += fmt.Sprintf(" (the last of %d losses)", len(missing))
	}
}

// describe adds to a record the losses that it has not reported yet.
func (l *losses) describe(r *backupstatus.Record, now time.Time, verifications []archive.Verification) {
	report := func(at time.Time, text string) {
		if at = at.Truncate(time.Second); at.After(r.Lost) {
			r.Lost, r.Loss = at, text
		}
	}
	if l.counted {
		if l.missing > r.Missing {
			r.Lost, r.Loss = now, l.missingText
		} else if l.missing == 0 && r.Missing > 0 && r.Loss == l.missingText {
			r.Loss = "" // the objects are back, or have expired
		}
		r.Missing = l.missing
	}
	report(l.at, l.text)

	// A verification that starts after some damage succeeds, but repairs nothing.
	for _, t := range l.timelines {
		if failed, open := t.OpenFailure(verifications); open {
			report(failed.Time, failed.Reason)
		} else if !failed.Time.IsZero() && r.Lost.Equal(failed.Time.Truncate(time.Second)) {
			r.Loss = ""
		}
	}
}

// noteReplaced notes the loss of an earlier archive at the destination, unless only its manifest
// was lost, which gave it a new ID.
func (s *site) noteReplaced(ctx context.Context, id string, old backupstatus.Record) {
	if old.FirstBackup.IsZero() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 10*silenceLimit)
	defer cancel()
	if c, err := s.vault.Catalog(ctx); err == nil {
		start := func(i archive.Interval) bool { return time.Unix(0, i.From.Time).Unix() == old.FirstBackup.Unix() }
		result := func(v archive.Verification) bool { return v.Time.Unix() == old.Verified.Unix() }
		if slices.ContainsFunc(c.Intervals(), start) || slices.ContainsFunc(c.Verifications, result) {
			return
		}
	}
	s.noteLoss(fmt.Sprintf("the archive %s, begun at %s, is gone: the destination was emptied, replaced or unmounted", id, moment.Format(old.FirstBackup)))
}
