package backup

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/backupstatus"
)

// losses holds what a runner knows about history that can no longer be restored. A new base makes
// the backup work again within seconds, so without a report nobody would learn of it.
type losses struct {
	at   time.Time // of the last loss that no later listing shows
	text string

	counted     bool   // the next two fields are valid
	missing     uint64 // see backupstatus.Record
	missingText string
}

// noteLoss records a loss of which the archive keeps no evidence.
func (s *site) noteLoss(text string) {
	s.known.Lock()
	defer s.known.Unlock()
	s.known.losses.at, s.known.losses.text = time.Now(), text
}

// count notes the missing objects of a listing.
func (l *losses) count(missing []archive.Missing) {
	l.counted, l.missing = true, 0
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
	for i, failed := range slices.Backward(verifications) {
		if failed.OK {
			continue
		}
		if !slices.ContainsFunc(verifications[i:], func(v archive.Verification) bool {
			return v.OK && v.Timeline == failed.Timeline && v.BaseIndex <= failed.BaseIndex && v.LastIndex >= failed.LastIndex
		}) {
			report(failed.Time, failed.Reason)
		} else if r.Lost.Equal(failed.Time.Truncate(time.Second)) {
			r.Loss = ""
		}
		break
	}
}
