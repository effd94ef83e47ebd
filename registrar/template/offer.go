package template

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/musterhq/muster/internal/base/ctxutil"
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
				s.using, w.state.Accepted = v.Stored.Revision, nil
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

// prepareOffers restores the files whose offers have failed, and saves those that are to try one.
func (g *group) prepareOffers(ctx context.Context) {
	restored := false
	for _, w := range g.workers {
		if w.settings.restoreDue && w.restore(ctx) == nil {
			restored = true
		}
		w.settings.restoreDue = false
	}
	// The program may be down, so do not wait for a rendering. The update retries a failure.
	if restored && ctx.Err() == nil {
		ctx, cancel := ctxutil.Context(ctx, reloadGrace)
		defer cancel()
		_ = g.reload(ctx)
	}

	for _, w := range g.workers {
		if w.settings.trial == nil {
			continue
		}
		if err := w.saveCommitted(); err != nil {
			w.refuseOffer(fmt.Errorf("cannot save the present file in order to restore it: %w", err))
		}
	}
}

func (w *worker) refuseOffer(reason error) {
	w.cfg.Logger.Warn("template refused an offer", "dest", w.Dest, "reason", reason)
	w.settings.trial.refusal, w.settings.trial = reason.Error(), nil
}

// judgeOffer refuses the file's offer if the checked draft cannot be installed, and reports whether
// it did.
func (d *draft) judgeOffer() (refused bool) {
	w, t := d.w, d.w.settings.trial
	switch {
	case t == nil:
	case errors.Is(d.err, errUnreachable), isWaiting(d.err) && w.cfg.Catalog.Staleness() > 0:
		d.cutOff = true
	case d.err != nil:
		w.refuseOffer(d.err)
	case !d.usable:
		w.refuseOffer(errors.New(d.notes.String()))
	case w.settings.read[t.key] == 0:
		w.refuseOffer(errors.New("the template no longer reads the key"))
	}
	return w.settings.trial != t
}

// loadsOffer reports whether the command is about to judge an offer.
func (d *draft) loadsOffer() bool {
	return d.w.settings.trial != nil && d.ready && (d.differs || d.w.state.ReloadDue)
}

// finishOffer refuses the offer of t if its file could not be written or the command has failed, and
// reports whether it did.
func (w *worker) finishOffer(ctx context.Context, t *setting, writeErr, commandErr error) (refused bool) {
	if writeErr == nil {
		t.using = t.offer.Revision // even a command that fails may have put it into effect
	}
	switch {
	case ctx.Err() != nil: // there is no verdict
	case writeErr != nil:
		w.refuseOffer(writeErr)
	case commandErr != nil:
		w.settings.restoreDue = true
		w.refuseOffer(fmt.Errorf("the template's command failed: %w", commandErr))
	}
	return w.settings.trial == nil
}

func (w *worker) saveCommitted() error {
	if w.state.Committed != nil {
		return nil
	}

	c, err := w.readDest()
	if err != nil {
		return err
	}

	for _, s := range w.settings.byKey {
		s.saved = s.using
	}
	w.state.Committed = c
	w.state.save()
	if w.state.saveErr != nil {
		w.state.Committed = nil
	}
	return w.state.saveErr
}

// readDest returns the destination as it is now.
func (w *worker) readDest() (*committedFile, error) {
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
		return nil, err
	}
	return &c, nil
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

	changed := false
	if !c.Missing {
		changed, err = w.installUnchecked(ctx, c.Data)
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
		err = (&group{workers: []*worker{w}}).reload(ctx)
	}
	if err != nil {
		w.cfg.Logger.Error("a program may still use an offered value", "dest", w.Dest, "error", err)
	}
}
