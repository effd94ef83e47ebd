package ctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/sdk"
)

const (
	rotationPoll = 250 * time.Millisecond
	// laggardsQuiet is how long the same machines must lag before they are listed, so that those
	// that are about to renew are not. laggardsInterval is the longest time between lists.
	laggardsQuiet    = 2 * time.Second
	laggardsInterval = 15 * time.Second
	laggardsShown    = 20
	// recentRotation is the age of a CA below which a second rotation is probably a mistake.
	recentRotation = 24 * time.Hour
)

// rotateFlags holds the flags of "pki rotate".
type rotateFlags struct {
	timeout, grace      time.Duration
	skip, resume, again bool
}

func pkiRotateCommand(g *globals) *cobra.Command {
	var flags rotateFlags
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the cluster's CAs without downtime",
		Long: `Replace the cluster's CAs without downtime. All hosts first trust the new CAs, then get certificates
from them, and finally stop trusting the old ones. The command continues a rotation that is in
progress, and otherwise starts one. It is safe to interrupt.

Before each step, the command waits for the hosts that lag, and lists them. A client's profile
catches up when it is next used. --skip-lagging goes on without agents, links and clients, which
catch up by themselves when they return. Members are never skipped. Manually issued certificates and
copies of the old ca.crt stop working.

So that repeating the command does not start a second rotation by mistake, it needs --again if the
last rotation's CAs are less than a day old or were never exported, unless a member was removed since.`,
		Example: `  muster ctl pki rotate
  muster ctl pki rotate --skip-lagging --timeout 10m`,
		Args: noArgs(g),
		RunE: g.runPrinting(trustResult{}, func(ctx context.Context, v *invocation, _ []string) error {
			switch {
			case flags.resume && flags.again:
				return badArgs("--resume and --again cannot be used together")
			case flags.timeout < 0 || flags.grace < 0:
				return badArgs("--timeout and --grace must not be negative")
			case v.cmd.Flags().Changed("grace") && !flags.skip:
				return badArgs("--grace requires --skip-lagging")
			}
			return v.rotate(ctx, flags)
		}),
	}
	f := cmd.Flags()
	f.DurationVar(&flags.timeout, "timeout", 0, "fail if the rotation is not complete after this time (default: wait indefinitely)")
	f.BoolVar(&flags.skip, "skip-lagging", false, "go on without the agents, links and clients that lag")
	f.DurationVar(&flags.grace, "grace", 15*time.Second,
		"with --skip-lagging, take each step once no host has caught up for this time")
	f.BoolVar(&flags.resume, "resume", false, "only finish a rotation that is in progress; succeed if there is none")
	f.BoolVar(&flags.again, "again", false, "start a rotation even if one has just been completed")
	return cmd
}

func (v *invocation) rotate(ctx context.Context, flags rotateFlags) error {
	s, err := callEnrollment(ctx, v, enrolladmin.TrustStatus, enroll.Empty{})
	if err != nil {
		return err
	}
	summary := "The CAs were replaced"
	switch steady := s.Trust.Phase == enroll.Steady; {
	case steady && flags.resume:
		summary = "No rotation is in progress"
	case steady && !flags.again && wasJustRotated(&s, certclock.Now()):
		return &failure{
			code: exitError, text: "the last rotation is complete, and no new one was started; the CAs date from " + localTime("", newCARow("", "", s.Trust.Current.Client).Created),
			hint: "to rotate once more, add --again; save the current CAs with 'pki export' if you have not yet",
		}
	default:
		if s.Trust.Phase != enroll.Issuing {
			v.notef("Note: from step 2 on, programs that use a copy of ca.crt, such as browsers and password users, need the new CA.\n" +
				"From step 1 on, a profile's ca.crt includes it.\n")
		}
		if v.g.profile == nil {
			v.notef("Warning: this command uses no profile, so its --cacert and --cert will stop working. To keep your access, enroll with\n" +
				"'token create --for client --role root' and 'muster ctl enroll'.\n")
		}
		r := newRotation(flags, s)
		r.notef, r.refresh = v.notef, v.refreshProfile
		r.advance = func(ctx context.Context, req enroll.AdvanceRequest) (enroll.Status, error) {
			return callEnrollment(ctx, v, enrolladmin.TrustAdvance, req)
		}
		ctx, stop := v.interruptible(ctx)
		defer stop()
		if err := r.run(ctx); err != nil {
			return err
		}
		s = r.status
	}
	result := newTrustResult(&s)
	result.summary = summary
	err = v.print(result)
	if s.Trust.Exported == 0 {
		v.notef("No earlier export holds the keys of the current CAs. Save them now, and take a new snapshot:\n  muster ctl pki export FILE\n")
	}
	if len(s.Exposed) > 0 {
		v.notef(adviceRemovedMember)
	}
	return err
}

// wasJustRotated reports whether a request to rotate may be a repetition of the one that produced
// the current CAs. A rotation that waited for days is recognized by the missing export.
func wasJustRotated(s *enroll.Status, now time.Time) bool {
	if len(s.Trust.Lineage) < 2 || len(s.Exposed) > 0 {
		return false
	}
	return s.Trust.Exported == 0 || now.Sub(newCARow("", "", s.Trust.Current.Client).Created) < recentRotation
}

// A rotation advances the cluster until it no longer trusts one CA. Because that goal is fixed, and
// each request names its generation, neither a lost reply nor a second operator causes an extra
// rotation.
type rotation struct {
	rotateFlags
	advance func(context.Context, enroll.AdvanceRequest) (enroll.Status, error)
	refresh func(ctx context.Context, generation uint64) // renews the operator's profile
	notef   func(string, ...any)

	old    enroll.Digest // the pin of the client CA to retire
	status enroll.Status // the latest
	// changed is when the generation or the number of laggards last changed, and listed is when the
	// laggards were last listed or the step began.
	changed, listed time.Time
	shown           []enroll.Laggard
	lastError       string
}

func newRotation(flags rotateFlags, s enroll.Status) *rotation {
	old := &s.Trust.Current
	if s.Trust.Phase == enroll.Issuing {
		old = s.Trust.Other
	}
	return &rotation{rotateFlags: flags, old: keyring.Pin(old.Client), status: s, changed: time.Now(), listed: time.Now()}
}

func (r *rotation) done() bool {
	return !slices.ContainsFunc(r.status.Trust.Trusted(), func(a enroll.Authority) bool { return keyring.Pin(a.Client) == r.old })
}

func (r *rotation) run(ctx context.Context) error {
	if r.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.timeout)
		defer cancel()
	}
	if step := rotationSteps[r.status.Trust.Phase]; step != "" {
		r.notef("Continuing the rotation at %s\n", step)
	}
	for {
		r.refresh(ctx, r.status.Trust.Generation)
		if r.done() {
			r.notef("Rotation step 3 of 3: the old CAs are retired\n")
			return nil
		}
		skip := r.skip && time.Since(r.changed) >= r.grace
		s, err := r.advance(ctx, enroll.AdvanceRequest{Generation: r.status.Trust.Generation, SkipLagging: skip})
		switch {
		case err == nil:
			r.observe(s, skip)
		case ctx.Err() != nil:
		case !isTransient(err):
			return err
		case message(err) != r.lastError:
			r.lastError = message(err)
			r.notef("Waiting for the cluster: %s\n", r.lastError)
		}
		if !r.done() && !retry.Sleep(ctx, rotationPoll) {
			return r.stopped(context.Cause(ctx))
		}
	}
}

// isTransient reports whether a request may succeed after a leader change or a member's restart.
func isTransient(err error) bool {
	return errors.Is(err, sdk.ErrUnavailable) || errors.Is(err, sdk.ErrUnknownOutcome) || errors.Is(err, sdk.ErrTooManyRequests) ||
		errors.Is(err, context.DeadlineExceeded) || slices.Contains([]codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled}, status.Code(err))
}

// observe records a new status and reports the progress. The argument skipped says whether the
// request allowed skipping.
func (r *rotation) observe(s enroll.Status, skipped bool) {
	before, now := r.status, time.Now()
	r.status, r.lastError = s, ""
	if s.Trust.Generation != before.Trust.Generation || s.LaggingTotal != before.LaggingTotal {
		r.changed = now
	}
	if s.Trust.Phase != before.Trust.Phase {
		if skipped && before.LaggingTotal > 0 {
			r.list("Skipped", &before)
		}
		if step := rotationSteps[s.Trust.Phase]; step != "" && !r.done() {
			r.notef("Rotation %s\n", step)
		}
		r.shown, r.listed = nil, now
		return
	}
	due := now.Sub(r.changed) >= laggardsQuiet || now.Sub(r.listed) >= laggardsInterval
	if due && s.LaggingTotal > 0 && (!slices.Equal(r.shown, s.Lagging) || r.changed.After(r.listed)) {
		r.list("Waiting for", &s)
		r.shown, r.listed = s.Lagging, now
	}
}

func (r *rotation) list(verb string, s *enroll.Status) {
	r.notef("%s %d lagging:\n", verb, s.LaggingTotal)
	shown := s.Lagging[:min(len(s.Lagging), laggardsShown)]
	for _, l := range shown {
		r.notef("  %s %s\n", l.User, l.Reason)
	}
	if more := s.LaggingTotal - len(shown); more > 0 {
		r.notef("  and %d more; see 'muster ctl pki status'\n", more)
	}
}

// stopped says how to go on after a signal or the timeout, and returns the command's error.
func (r *rotation) stopped(cause error) error {
	if r.status.LaggingTotal > 0 && !slices.Equal(r.shown, r.status.Lagging) {
		r.list("Waiting for", &r.status)
	}
	next := "the cluster keeps working; continue with 'muster ctl pki rotate --resume'"
	if r.status.Trust.Phase == enroll.Steady {
		next = "the cluster keeps working; run the same command again"
	}
	if !r.skip && slices.ContainsFunc(r.status.Lagging, func(l enroll.Laggard) bool { return !l.Member }) {
		next += ", and add --skip-lagging to go on without agents, links and clients that are off"
	}
	if errors.Is(cause, context.DeadlineExceeded) {
		return &failure{code: exitError, text: fmt.Sprintf("the rotation is not complete after %v", r.timeout), hint: next}
	}
	r.notef("The rotation is not complete: %s.\n", next)
	return cause
}
