package backup

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
)

// errReplaced ends a site whose archive no longer exists.
var errReplaced = errors.New("the archive was emptied or replaced")

// A site is a runner's work on one archive. It ends when the archive is emptied or replaced.
type site struct {
	*runner
	vault *vault.Vault
	end   context.CancelCauseFunc

	standingIn atomic.Bool // another runner holds the lock

	reviewing sync.Mutex // keeps an older listing from replacing a newer one
	known     struct {
		sync.Mutex
		listed        bool
		verifications []archive.Verification
		firstBackup   time.Time
		// recipients is the digest of the newest base's recipients, or empty if they are unknown.
		recipients string
		rekeyed    time.Time // see backupstatus.Record
		losses     losses
		sighting   sighting
	}
}

// serve works on an archive, or stands by, until ctx ends or the archive is replaced.
func (r *runner) serve(ctx context.Context, v *vault.Vault) {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	s := &site{runner: r, vault: v, end: end}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for {
			delay := reviewInterval
			if s.review(ctx) != nil {
				delay /= 5
			}
			if !retry.Sleep(ctx, delay) {
				return
			}
		}
	})
	(&keeper{site: s}).run(ctx)
}

// review checks that the archive still exists, and reads its verifications.
func (s *site) review(ctx context.Context) error {
	s.reviewing.Lock()
	defer s.reviewing.Unlock()
	err := s.vault.Check(ctx)
	if errors.Is(err, vault.ErrNoArchive) || errors.Is(err, vault.ErrReplaced) {
		if ctx.Err() == nil {
			s.log.Warn("the archive was emptied or replaced; starting again with what is there now", "destination", s.vault.String(), "archive", s.vault.ID())
		}
		s.end(errReplaced)
		return err
	}
	var verifications []archive.Verification
	if err == nil {
		verifications, err = s.vault.Verifications(ctx)
	}
	if errors.As(err, new(resultsError)) {
		s.note(ctx, opResults, err)
		s.note(ctx, opList, nil)
		return nil
	}
	s.note(ctx, opList, err)
	if err != nil {
		return err
	}
	s.note(ctx, opResults, nil)
	s.known.Lock()
	s.known.listed, s.known.verifications = true, verifications
	s.known.Unlock()
	var record backupstatus.Record
	s.describe(&record)
	for result, t := range map[string]time.Time{"ok": record.Verified, "failed": record.VerifyFailed} {
		s.metrics.lastVerification.WithLabelValues(result).Set(float64(max(t.Unix(), 0)))
	}
	return nil
}

// catalog lists the archive, after checking that it is still the same one.
func (s *site) catalog(ctx context.Context) (*archive.Catalog, error) {
	if err := s.review(ctx); err != nil {
		return nil, err
	}
	c, err := s.vault.Catalog(ctx)
	s.note(ctx, opList, err)
	return c, err
}

// inherit takes from an earlier record what the listing cannot tell.
func (s *site) inherit(old backupstatus.Record) {
	s.known.Lock()
	defer s.known.Unlock()
	if !old.FirstBackup.IsZero() {
		s.known.firstBackup = old.FirstBackup
	}
	if old.Rekeyed.After(s.known.rekeyed) {
		s.known.rekeyed = old.Rekeyed
	}
	if s.known.recipients == "" || s.worker.Load() == nil {
		s.known.recipients = old.Recipients
	}
}

// describe updates a record with what is known about the archive's contents.
func (s *site) describe(r *backupstatus.Record) {
	var timeline string
	if w := s.worker.Load(); w != nil {
		timeline = w.snapshot().timeline
	}
	s.known.Lock()
	defer s.known.Unlock()
	r.FirstBackup, r.Recipients = s.known.firstBackup, cmp.Or(s.known.recipients, s.cfg.recipientsDigest())
	if s.known.listed {
		judge(r, timeline, s.known.verifications)
	}
}

// judge sets the record's verifications to those of the timeline that is being written, or of the
// newest verified one if timeline is empty.
//
// A timeline without results inherits the last success of the others, but with a time no later than
// its own start, so that verifying only older timelines cannot keep it from becoming overdue.
func judge(r *backupstatus.Record, timeline string, verifications []archive.Verification) {
	r.Verified, r.VerifyFailed, r.VerifyReason = time.Time{}, time.Time{}, ""
	last := archive.LastResults(verifications)
	if timeline == "" {
		for name := range last {
			timeline = max(timeline, name)
		}
	}
	if _, ok := last[timeline]; !ok {
		for _, v := range last {
			if v.OK && v.Time.After(r.Verified) {
				r.Verified = v.Time
			}
		}
		if start, _, _ := archive.ParseTimelineName(timeline); r.Verified.After(start) {
			r.Verified = start
		}
	}
	for _, v := range verifications {
		switch {
		case v.Timeline != timeline:
		case v.OK:
			r.Verified = v.Time
		default:
			r.VerifyFailed, r.VerifyReason = v.Time, v.Reason
		}
	}
}
