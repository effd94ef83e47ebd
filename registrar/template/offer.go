package template

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// A file tries an offer in these steps, each of which is durable before the next begins:
//
//  1. Save the installed file as record.Committed.
//  2. Install the offer's file and run the command, as for any other change.
//  3. Unless the offer is committed, install a file without it, which makes the command due again.
//  4. Delete record.Committed.
//
// A process that starts with record.Committed cannot know the outcome, so it restores that file.

// A committedFile is the destination as it was before an offer.
type committedFile struct {
	Data    []byte `json:"data"`
	Missing bool   `json:"missing,omitempty"`
}

// reconcile updates the file from an offer or else from the stored values, and reports the outcome
// to the rollouts.
func (w *worker) reconcile(ctx context.Context) (notes caveats, err error) {
	w.chooseOffer()

	if t := w.settings.trial; t != nil {
		notes, err = w.tryOffer(ctx, t)
		cutOff := errors.Is(err, errUnreachable) || (isWaiting(err) && w.cfg.Catalog.Staleness() > 0)
		if ctx.Err() != nil || cutOff {
			return notes, err // there is no verdict
		}
		if err != nil {
			w.cfg.Logger.Warn("template refused an offer", "dest", w.Dest, "reason", err)
			t.refusal, w.settings.trial = err.Error(), nil
		}
	}

	if w.settings.trial == nil {
		notes, err = w.applyStored(ctx)
	}
	if ctx.Err() == nil {
		w.report(ctx, err)
	}
	return notes, err
}

// chooseOffer ends the trial if its offer is gone, and begins one for a new offer.
func (w *worker) chooseOffer() {
	all := w.settings
	for _, s := range all.byKey {
		v := s.view()
		if v.Stored.Revision > w.keys.rev {
			w.keys.outdated.Store(true) // or the old value could return between a commit and its event
		}

		var tried, offer configrecord.Value
		if s.using == s.offer.Revision || s.refusal != "" {
			tried = s.offer
		}
		if offer, s.step = v.Admitted(tried); offer.Equal(s.offer) {
			continue
		}
		if s == all.trial {
			all.trial = nil
			if s.using == s.offer.Revision && v.Stored.Revision != 0 && bytes.Equal(v.Stored.Data, s.offer.Data) {
				s.using = v.Stored.Revision
				w.dropCommitted()
			}
		}
		s.offer, s.refusal = offer, ""
	}

	for _, s := range all.byKey {
		switch {
		case s.offer.Revision == 0 || s.refusal != "" || s == all.trial:
		case all.trial == nil:
			all.trial = s
		default:
			// Two offers might work only together, and waiting could deadlock across hosts.
			s.refusal = "the file is trying an offer for another key: publish again after that rollout"
		}
	}
}

// tryOffer installs the file with the offer of t, and runs the command if that is due.
func (w *worker) tryOffer(ctx context.Context, t *setting) (caveats, error) {
	if err := w.saveCommitted(); err != nil {
		return caveats{}, fmt.Errorf("cannot save the present file in order to restore it: %w", err)
	}

	notes, err := w.write(ctx)
	switch {
	case err != nil:
		return notes, err
	case !w.state.Rendered:
		return notes, errors.New(notes.String())
	case w.settings.read[t.key] == 0:
		return notes, errors.New("the template no longer reads the key")
	}

	t.using = t.offer.Revision // even a command that fails may have put it into effect
	if err := w.reload(ctx); err != nil {
		w.settings.restoreDue = ctx.Err() == nil
		return notes, fmt.Errorf("the template's command failed: %w", err)
	}
	return notes, nil
}

// errCommand is the failure of a command for a file without an offer.
var errCommand = errors.New("the output file was installed, but the template's command failed and will be retried")

// applyStored installs the file with the stored values, and runs the command if that is due.
func (w *worker) applyStored(ctx context.Context) (notes caveats, err error) {
	// The program may be down, so do not wait for a rendering. Failures are retried below.
	if w.settings.restoreDue && w.restore(ctx) == nil {
		_ = w.reload(ctx)
	}
	w.settings.restoreDue = false

	if w.parsed != nil {
		notes, err = w.write(ctx)
	}
	// A new rendering is better than the committed file, whose other inputs may be outdated.
	if w.parsed != nil && err == nil && w.state.Rendered {
		w.dropCommitted()
	} else if ctx.Err() == nil {
		err = cmp.Or(w.restore(ctx), err)
	}

	if failed := w.reload(ctx); failed != nil {
		return notes, fmt.Errorf("%w: %w", errCommand, failed)
	}
	return notes, err
}

func (w *worker) saveCommitted() error {
	if w.state.Committed != nil {
		return nil
	}

	var c committedFile
	info, err := os.Lstat(w.Dest)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		c.Missing, err = true, nil
	case err != nil:
	case !info.Mode().IsRegular() || info.Size() > maxOutput:
		err = fmt.Errorf("%s is not a regular file of at most %d MiB", w.Dest, maxOutput>>20)
	default:
		c.Data, err = os.ReadFile(w.Dest)
	}
	if err != nil {
		return err
	}

	for _, s := range w.settings.byKey {
		s.saved = s.using
	}
	w.state.Committed = &c
	w.state.save()
	if w.state.saveErr != nil {
		w.state.Committed = nil
	}
	return w.state.saveErr
}

func (w *worker) dropCommitted() {
	if w.state.Committed != nil {
		w.state.Committed = nil
		w.state.save()
	}
}

// restore installs the committed file, if one is saved. It needs neither the cluster nor the
// template, and skips the check, which could only keep the offer in place.
func (w *worker) restore(ctx context.Context) (err error) {
	c := w.state.Committed
	if c == nil {
		return nil
	}

	j := w.job
	j.Check = nil
	if j.loadErr != nil {
		j.uid, j.gid = -1, -1 // they may be unknown
	}

	changed := false
	if !c.Missing {
		changed, err = j.install(ctx, c.Data, nil, w.markReloadDue)
	} else if _, absent := os.Lstat(w.Dest); !errors.Is(absent, fs.ErrNotExist) {
		w.markReloadDue()
		changed, err = true, os.Remove(w.Dest)
	}
	if err != nil {
		return fmt.Errorf("cannot restore the file after an offer: %w", err)
	}

	if changed {
		w.cfg.Logger.Info("template restored after an offer", "dest", w.Dest)
	}
	w.settings.restored = true
	w.dropCommitted()
	return nil
}

// retire ends the rollouts of a stopped worker that has no successor. Leaving fails an offer that
// the file is trying, so the committed file returns.
func (w *worker) retire(ctx context.Context) {
	for _, s := range w.settings.byKey {
		s.leave()
	}
	defer w.settings.following.Wait()

	w.chooseOffer() // the offer may just have been committed
	if w.state.Committed == nil && !w.settings.restored && len(w.settings.byKey) == 0 {
		return
	}

	// Only the template's timeout applies, because a killed restart can leave the program stopped.
	ctx = context.WithoutCancel(ctx)
	err := w.restore(ctx)
	if err == nil {
		err = w.reload(ctx)
	}
	if err != nil {
		w.cfg.Logger.Error("a program may still use an offered value", "dest", w.Dest, "error", err)
	}
}
