package template

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/bits"
	"os"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/retry"
)

// The command judges new content in these steps, each of which is durable before the next begins:
//
//  1. Save each file of the change as record.Accepted.
//  2. Install the new content, and run the command.
//  3. If that fails, install the saved content, and run the command again. If that fails too, the
//     new content is not the cause, and is installed again.
//  4. Delete record.Accepted once the command has succeeded.
//
// Rejected content is retried after 5 s, at doubling intervals up to an hour, when a file with the
// same command changes or is retried, and at a reload. If there is no accepted content, the new
// content stays. If both runs fail while another file with that command is rejected, new values of
// keys wait for the next retry too, because they may work only with the rejected file. All of this
// continues after a restart.

// An acceptedFile is the last content that the command has accepted, or that the agent has found.
type acceptedFile struct {
	Data []byte `json:"data"`
	// Successor is the digest of the content that is to replace it.
	Successor string `json:"successor"`
}

// A rejection describes content with which the command failed, although it succeeded without it.
type rejection struct {
	Digest  string    `json:"digest"`
	Reason  string    `json:"reason"`
	Retries int       `json:"retries"`
	RetryAt time.Time `json:"retry_at"`
}

const (
	firstRetry = 5 * time.Second
	maxRetry   = time.Hour
)

// The agent omits what follows "will be retried" from the problems that other hosts can read.
var (
	errCommand  = errors.New("the output file was installed, but the template's command failed and will be retried")
	errRejected = errors.New("the new output was rejected, so the file has its last accepted content: " +
		"the template's command failed and will be retried")
	errHeld = errors.New("the file has its last accepted content, because the new output may depend on " +
		"a rejected file: the template's command failed and will be retried")
)

func (r *rejection) problem() error { return fmt.Errorf("%w: %s", errRejected, r.Reason) }

// untilRetry distrusts a time that was saved before the clock was set back.
func (r *rejection) untilRetry() time.Duration {
	if left := time.Until(r.RetryAt); left <= maxRetry {
		return left
	}
	return 0
}

func digest(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

func (d *draft) wasRejected() bool {
	r := d.w.state.Rejected
	return r != nil && d.differs && d.old != nil && d.w.settings.trial == nil && r.Digest == digest(d.out)
}

func (c *change) retryDue() bool {
	return slices.ContainsFunc(c.drafts, func(d *draft) bool {
		return d.wasRejected() && d.w.state.Rejected.untilRetry() <= 0
	})
}

// postpone leaves the retry of a rejected change to the next update.
func (c *change) postpone() {
	for _, d := range c.drafts {
		d.ready = d.ready && !d.differs
	}
}

// install installs the changes and runs the command. If that fails, it keeps the changes with which
// the command succeeds, unless the failure is the verdict on an offer. It returns the error of the
// command if the files are left in a state that the command has not accepted.
func (g *group) install(ctx context.Context, changes []*change, offering bool) error {
	ctx, cancel := ctxutil.Context(ctx, reloadGrace)
	defer cancel()

	var drafts []*draft
	for _, c := range changes {
		drafts = append(drafts, c.drafts...)
	}
	open := slices.DeleteFunc(slices.Clone(changes), func(c *change) bool { return len(c.judged()) == 0 })
	// try runs the command with only the given changes installed, which are settled if it succeeds.
	try := func(with []*change) error {
		for _, c := range open {
			c.place(ctx, slices.Contains(with, c))
		}
		err := g.reload(ctx, drafts...)
		if err == nil {
			open = slices.DeleteFunc(slices.Clone(open), func(c *change) bool { return slices.Contains(with, c) })
		}
		return err
	}

	cause := try(open)
	if cause == nil || offering || !slices.ContainsFunc(open, (*change).canReturn) {
		return cause
	}

	// The likeliest cause is content that has been rejected before.
	fresh := slices.DeleteFunc(slices.Clone(open), func(c *change) bool { return c.rejected })
	mixed, alone := len(fresh) > 0 && len(fresh) < len(open), cause
	if mixed {
		alone = try(fresh)
	}

	var failed error
	if alone != nil {
		failed = try(nil)
	}
	switch {
	case failed != nil && ctx.Err() != nil:
		return failed // there is no verdict, and the next worker tries again
	case failed != nil:
		// The program is probably down, and must be able to start. So it gets no rejected content,
		// nor new values that may work only with that content, like the key of a certificate.
		for _, c := range open {
			if c.rejected {
				c.reject(cause)
			} else if !mixed || !c.writesKeys() {
				c.place(ctx, true)
			}
		}
		return alone
	}

	for _, subset := range subsets(open) {
		settled := slices.ContainsFunc(subset, func(c *change) bool { return !slices.Contains(open, c) })
		worthwhile := slices.ContainsFunc(subset, func(c *change) bool { return !c.rejected || c.retryDue() })
		if !settled && worthwhile && !slices.Equal(subset, fresh) && ctx.Err() == nil {
			failed = try(subset)
		}
	}
	if failed != nil {
		failed = try(nil)
	}
	for _, c := range open {
		c.reject(cmp.Or(alone, cause))
	}
	return failed
}

// subsets returns the proper subsets of changes that are worth trying, largest first. Changes may
// work only together, like a certificate and a key that were written one after the other. Of many
// changes, each is tried alone, which leaves fewer for the next retry.
func subsets(changes []*change) (all [][]*change) {
	const maxCombined = 4
	n := len(changes)
	if n > maxCombined {
		return slices.Collect(slices.Chunk(changes, 1))
	}
	for size := n - 1; size > 0; size-- {
		for mask := range uint(1) << n {
			if bits.OnesCount(mask) != size {
				continue
			}
			var subset []*change
			for i, c := range changes {
				if mask&(1<<i) != 0 {
					subset = append(subset, c)
				}
			}
			all = append(all, subset)
		}
	}
	return all
}

// judged returns the drafts whose content the command is to judge.
func (c *change) judged() []*draft {
	return slices.DeleteFunc(slices.Clone(c.drafts), func(d *draft) bool { return !d.awaitsVerdict })
}

func (c *change) canReturn() bool {
	return slices.ContainsFunc(c.judged(), func(d *draft) bool { return d.w.canReturn() })
}

// canReturn reports whether there is accepted content that differs from the destination's.
func (w *worker) canReturn() bool {
	if w.state.Accepted == nil || w.settings.trial != nil {
		return false
	}
	content, err := os.ReadFile(w.Dest)
	return err != nil || !bytes.Equal(content, w.state.Accepted.Data)
}

// place installs the change's new content if in is set, and otherwise the accepted content. If a
// file cannot be written, the whole change is taken back and given up.
func (c *change) place(ctx context.Context, in bool) {
	drafts := c.judged()
	if !in {
		for _, d := range drafts {
			d.err = cmp.Or(d.w.returnToAccepted(ctx), d.err)
		}
		return
	}

	for _, d := range drafts {
		d.w.saveAccepted(d.content)
	}
	for _, d := range drafts {
		if _, err := d.w.installUnchecked(ctx, d.content); err != nil {
			c.place(ctx, false)
			for _, other := range drafts {
				other.err, other.awaitsVerdict = waitsFor(d), false
			}
			d.err = err
			return
		}
	}
}

// reject records that the command has failed with the change, and schedules the next retry.
func (c *change) reject(cause error) {
	backoff := retry.Backoff{First: firstRetry, Max: maxRetry}
	for _, d := range c.judged() {
		w := d.w
		if w.holds(d.content) {
			continue // it had no accepted content
		}

		r := w.state.Rejected
		if !c.rejected || r == nil {
			r = &rejection{Digest: digest(d.content), Reason: cause.Error(), Retries: -1}
		}
		if r.untilRetry() <= 0 {
			r.Retries++
			r.RetryAt = time.Now().Add(backoff.Delay(r.Retries))
		}
		w.state.Rejected = r
		w.state.save()
		d.due, d.err = true, cmp.Or(d.err, r.problem())
	}
}

// saveAccepted saves the accepted content, if there is any, before successor replaces it.
func (w *worker) saveAccepted(successor []byte) {
	state := w.state
	if len(w.Command) == 0 || w.settings.trial != nil || w.holds(successor) {
		return
	}

	if state.Accepted == nil {
		file := state.Committed // a withdrawn offer must not return
		if file == nil && !state.ReloadDue {
			file, _ = w.readDest() // a file that cannot be read cannot return
		}
		if file == nil || file.Missing {
			return
		}
		state.Accepted = &acceptedFile{Data: file.Data}
	}
	state.Accepted.Successor = digest(successor)
	w.markReloadDue()
}

func (w *worker) returnToAccepted(ctx context.Context) error {
	if !w.canReturn() {
		return nil
	}
	if _, err := w.installUnchecked(ctx, w.state.Accepted.Data); err != nil {
		return fmt.Errorf("cannot restore the last accepted file: %w", err)
	}
	w.dropCommitted()
	return nil
}

// undoInterrupted restores the accepted files if an earlier process died while it was installing or
// restoring them, or retrying rejected content. It needs neither the cluster nor the templates.
func (g *group) undoInterrupted(ctx context.Context) {
	unsettled := slices.DeleteFunc(slices.Clone(g.workers), func(w *worker) bool {
		return w.state.Accepted == nil || w.state.Committed != nil
	})
	rejected := func(w *worker) bool {
		return w.state.Rejected != nil && w.state.Rejected.Digest == w.state.Accepted.Successor
	}
	torn := slices.ContainsFunc(unsettled, func(w *worker) bool {
		content, _ := os.ReadFile(w.Dest) // an unreadable file counts as incomplete
		return !rejected(w) && digest(content) != w.state.Accepted.Successor
	})

	for _, w := range unsettled {
		if torn || rejected(w) {
			if err := w.returnToAccepted(ctx); err != nil {
				g.cfg.Logger.Error("a file may have content that its program rejects", "dest", w.Dest, "error", err)
			}
		}
	}
}
