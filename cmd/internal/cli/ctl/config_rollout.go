package ctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/sdk"
)

// A rolloutRun holds what "config publish" and "config abort" share.
type rolloutRun struct {
	v             *invocation
	args          []string
	local, global []typedFlag
	options       rollout.Options
	conceal       concealer
	result        rolloutResult
}

// install makes cmd call fn, and print the result even if fn fails.
func (r *rolloutRun) install(g *globals, cmd *cobra.Command, fn func(context.Context, []string) error) {
	cmd.PreRun = func(cmd *cobra.Command, _ []string) {
		r.local, r.global = typedFlags(cmd.LocalFlags()), typedFlags(cmd.InheritedFlags())
	}
	cmd.RunE = g.runPrinting(rolloutResult{}, func(ctx context.Context, v *invocation, args []string) error {
		r.v, r.args, r.result = v, args, rolloutResult{Outcome: outcomeNotStarted}
		if len(args) > 0 {
			r.result.Key = args[0]
		}

		err := fn(ctx, args)
		if err != nil {
			r.result.Error = message(err)
		}
		return errors.Join(v.print(r.result), r.addHint(err))
	})
}

// drive runs an interruptible operation with progress reports, and records its result. After an
// error, it also sets the outcome.
func (r *rolloutRun) drive(ctx context.Context, operation func(context.Context) (rollout.Result, error)) error {
	ctx, stop := r.v.interruptible(ctx)
	defer stop()
	progress := rolloutProgress{hideErrors: r.options.HideErrors, conceal: r.conceal}
	r.options.Progress = func(s rollout.Status) {
		if line := progress.update(s, time.Now()); line != "" {
			r.v.notef("%s\n", line)
		}
	}
	var warned time.Time
	r.options.Retrying = func(err error) {
		if time.Since(warned) >= silenceReminder {
			warned = time.Now()
			r.v.notef("Waiting for the cluster: %s\n", message(err))
		}
	}

	done, err := operation(ctx)
	r.result.Revision, r.result.Readers, r.result.Used = done.Revision, done.Readers, done.Used
	r.result.Resumed, r.result.Unconfirmed = done.Resumed, readerNames(done.Unconfirmed)
	r.result.Offered, r.result.Unasked, r.result.Left = done.Offered, done.Unasked, readerNames(done.Left)
	r.result.Exited = done.Exited
	if err == nil {
		return nil
	}

	if withdrawn, ok := errors.AsType[*rollout.WithdrawnError](err); ok {
		withdrawn.Reason = r.conceal.reason(withdrawn.Reason)
	}
	r.result.Outcome = outcomeOf(err, progress.step != 0)
	if r.result.Outcome == outcomeUnknown {
		r.v.notef("The rollout was not seen to end, so readers may be using either value.\n")
		if errors.Is(err, sdk.ErrPermissionDenied) {
			return err // the same credentials can neither resume nor abort
		}
		r.v.notef("  To resume: %s\n", r.commandLine(r.v.cmd.Name(), r.local, r.args...))
		if r.v.cmd.Name() != "abort" {
			r.v.notef("  To abort:  %s\n", r.commandLine("abort", nil, r.result.Key))
		}
	}
	return interruption(ctx, err)
}

// outcomeOf returns the outcome that err implies. offered says whether an offer was seen.
func outcomeOf(err error, offered bool) string {
	isAny := func(kinds ...error) bool {
		return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
	}
	switch {
	case errors.As(err, new(*rollout.WithdrawnError)):
		return outcomeWithdrawn
	case isAny(rollout.ErrSuperseded) && !isAny(sdk.ErrUnknownOutcome):
		return outcomeSuperseded
	case isAny(rollout.ErrNoKey, rollout.ErrNoReaders, rollout.ErrTooLarge, rollout.ErrBusy, rollout.ErrNoRollout),
		!offered && isAny(sdk.ErrPermissionDenied, sdk.ErrNoSpace, sdk.ErrQuotaExceeded):
		return outcomeNotStarted
	}
	return outcomeUnknown
}

// addHint adds the exit code and the remedy to err, which may be nil.
func (r *rolloutRun) addHint(err error) error {
	switch {
	case errors.Is(err, errServiceUnreadable):
		return withHint(exitError, err, "let the role look up services with 'role set ROLE --keep --publish PREFIX'")
	case errors.Is(err, sdk.ErrPermissionDenied):
		return withHint(exitError, err, "grant it with 'role set ROLE --keep --publish PREFIX'")
	case errors.Is(err, rollout.ErrNoKey):
		return withHint(exitError, err, "check the key's spelling; a setting gets its first value with 'put'")
	case errors.Is(err, rollout.ErrNoReaders):
		return withHint(exitError, err, "'put' writes the key without a check, also for readers that cannot start; "+
			"running ones need a role with --config")
	case errors.Is(err, rollout.ErrBusy):
		return withHint(exitLocked, err, "wait for it to end, or run: "+r.commandLine("abort", nil, r.result.Key))
	case errors.Is(err, rollout.ErrTooLarge):
		return withHint(exitInput, err, "nothing was offered")
	}
	return err
}

// commandLine returns a subcommand of "config" that connects as the running one does.
func (r *rolloutRun) commandLine(name string, flags []typedFlag, args ...string) string {
	words := []string{r.v.cmd.Parent().CommandPath(), name}
	for _, f := range slices.Concat(flags, r.global) {
		words = append(words, f.words)
	}
	return strings.Join(append(words, termescape.ShellArgs(args...)), " ")
}

// Silent readers are named after silenceNotice, and then every silenceReminder.
const (
	silenceNotice   = 2 * time.Second
	silenceReminder = 30 * time.Second
)

// rolloutProgress turns a rollout's states into a few lines for each stage.
type rolloutProgress struct {
	hideErrors bool
	conceal    concealer

	step        int64
	nextNotice  time.Time
	using       int
	withdrawing bool
}

// update returns the line to print for s, or "".
func (p *rolloutProgress) update(s rollout.Status, now time.Time) string {
	if s.Offer == nil {
		return ""
	}
	if s.Offer.Step != p.step {
		p.step, p.nextNotice = s.Offer.Step, now.Add(silenceNotice)
	}
	p.withdrawing = p.withdrawing && s.Offer.Failure != "" // another offer may follow a withdrawal

	silent, using := s.Silent(), len(s.Using(s.Offer.ID))
	switch {
	case s.Offer.Failure != "" && !p.withdrawing:
		p.withdrawing = true
		reason := p.conceal.reason(s.Offer.Failure)
		if p.hideErrors {
			reason = rollout.HideError(reason) // another command may have written it
		}
		return "Withdrawing the new value: " + reason
	case len(silent) > 0 && !now.Before(p.nextNotice):
		p.nextNotice = now.Add(silenceReminder)
		return "Waiting for an answer from " + abridgeNames(readerNames(silent)) + "."
	case len(silent) == 0 && using != p.using:
		p.using = using
		return fmt.Sprintf("%d of %d readers use the new value.", using, len(s.Readers))
	}
	return ""
}

func readerNames(readers []rollout.Reader) (names []string) {
	for _, r := range readers {
		names = append(names, r.String())
	}
	return names
}

func abridgeNames(names []string) string {
	const limit = 5
	if len(names) <= limit {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}
