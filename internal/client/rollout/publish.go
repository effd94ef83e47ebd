package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/sdk"
)

// The reasons why a rollout does not begin, or ends without a commit or a withdrawal.
var (
	ErrNoKey      = errors.New("the key does not exist")
	ErrNoReaders  = errors.New("the key has no readers")
	ErrTooLarge   = errors.New("the value is too large")
	ErrBusy       = errors.New("another value is being published")
	ErrSuperseded = errors.New("the key was written or restored during the rollout")
	ErrNoRollout  = errors.New("no rollout is in progress")
)

// A WithdrawnError reports that the offer has been withdrawn, and that the key is unchanged.
type WithdrawnError struct{ Reason string }

func (e *WithdrawnError) Error() string { return e.Reason }

const (
	requestTimeout = 10 * time.Second
	// maxGuarded is the number of readers whose presence a commit compares. A comparison of a range
	// does not notice a deleted key, and by default a transaction has at most 128 comparisons.
	maxGuarded = 100
)

// Options configures [Publish] and [Abort].
type Options struct {
	// Pause is how long each stage uses the value before it must confirm it.
	Pause time.Duration
	// Timeout, if positive, is how long a reader may be silent before the rollout fails.
	Timeout time.Duration
	// AllowExits tolerates readers that exit normally, as long as one of each program stays through
	// a pause.
	AllowExits bool
	// ReplaceAbandoned makes Publish withdraw an abandoned offer of another value.
	ReplaceAbandoned bool
	// HideErrors keeps readers' errors, which may quote the value, out of the reason for a withdrawal.
	HideErrors bool
	// Health, if set, is called before each stage and before the commit. It compares the present with
	// the revision at which the offer was made. Readers that join after the offer then get the value
	// together, in one last pause.
	Health func(ctx context.Context, offered int64) (Verdict, error)
	// Failures, if set, is polled while the rollout waits. It maps each check that is known to fail to
	// the reason for a veto, which applies once the failure has lasted 25 s and a quarter of a pause.
	Failures func(ctx context.Context, offered int64) (map[string]string, error)
	// Observe, if set, is called with each status of a healthy rollout, before the next move is planned.
	// It may set Health and Failures, and lengthen Pause. Its errors count as those of Health.
	Observe func(context.Context, Status, *Options) error
	// Progress, if set, is called with each status that is read, several times a second.
	Progress func(Status)
	// Retrying, if set, is called with each transient error.
	Retrying func(error)
}

// Result describes a rollout, also one that has failed.
type Result struct {
	// Revision is the key's revision with the published value.
	Revision int64
	// Unchanged is true if the key already had the value, and Resumed if the offer already existed.
	Unchanged, Resumed bool
	// Readers is the number of readers that took part, and Used how many used the offer. After a
	// withdrawal, Used includes the admitted readers that left or stayed silent.
	Readers, Used int
	// Offered is the number of readers that were admitted.
	Offered int
	// Exited is the number of admitted readers whose normal exit was tolerated.
	Exited int
	// Unasked is the number of readers that joined during the rollout, and got the value without a trial.
	Unasked int
	// Left lists, after a withdrawal, the admitted readers that left before they were seen to return.
	// One that left before the call is the zero Reader.
	Left []Reader
	// Unconfirmed lists, after a withdrawal, the remaining readers that were not seen to return.
	// After a commit, it lists those that confirmed the value and have left since.
	Unconfirmed []Reader
}

// Publish offers value to the readers of key in stages, and stores it once all have confirmed it.
// It resumes a rollout of the same value, and first completes any interrupted withdrawal.
//
// After its first read, it waits through outages. If ctx ends, the offer remains. The error also
// matches [sdk.ErrUnknownOutcome] if the value may have been committed.
func Publish(ctx context.Context, c *sdk.Client, key string, value []byte, opts Options) (Result, error) {
	if len(value) > configrecord.MaxValue {
		return Result{}, fmt.Errorf("%w: it has %d bytes, and the limit is %d",
			ErrTooLarge, len(value), configrecord.MaxValue)
	}
	return drive(ctx, c, key, &planner{Options: opts, value: value})
}

// Abort withdraws key's offer in stages. If the offer is not valid, Abort deletes it and returns
// [ErrNoRollout].
func Abort(ctx context.Context, c *sdk.Client, key string, opts Options) (Result, error) {
	return drive(ctx, c, key, &planner{Options: opts, abort: true})
}

// drive executes the actions of p. It polls, because one read replaces the events of a whole stage.
func drive(ctx context.Context, c *sdk.Client, key string, p *planner) (Result, error) {
	s, err := Read(ctx, c, key)
	if err != nil {
		return Result{}, err
	}

	poll := retry.Backoff{First: 10 * time.Millisecond, Max: 250 * time.Millisecond}
	var unknownStep int64 // the step of the last commit that got no response
	for {
		var a action // after an error, only read
		if err == nil {
			if p.Progress != nil {
				p.Progress(s)
			}
			if p.observe(ctx, s) {
				a = p.next(s, time.Now())
			}
		}

		switch a.verb {
		case finish:
			return p.result, p.qualify(a.err, unknownStep)
		case wait:
			p.pollFailures(ctx, s)
			poll.Wait(ctx)
		case checkHealth:
			p.askHealth(ctx, s.Offer)
		default:
			poll.Reset()
		}
		if ctx.Err() != nil {
			return p.result, p.qualify(ctx.Err(), unknownStep)
		}

		var r sdk.TxnResult
		switch r, err = send(ctx, c, transaction(s, a)); {
		case err == nil:
			s = parseStatus(key, r)
		case isTransient(err) || ctx.Err() != nil:
			p.noteOutage()
			if a.verb == commit {
				unknownStep = s.Offer.Step
			}
			if p.Retrying != nil && ctx.Err() == nil {
				p.Retrying(err)
			}
		case !p.noteRejection(a, err):
			return p.result, p.qualify(err, unknownStep)
		}
	}
}

// askHealth passes a verdict of Options.Health to the planner.
func (p *planner) askHealth(ctx context.Context, o *configrecord.Offer) {
	if verdict, err := p.Health(ctx, o.ID); p.noteHealthError(ctx, err) && err == nil {
		p.noteHealth(verdict, o.Step, time.Now())
	}
}

// observe passes s to Options.Observe, and reports whether the planner may act on s.
func (p *planner) observe(ctx context.Context, s Status) bool {
	if p.Observe == nil || s.Offer == nil || s.Offer.Failure != "" || p.failure != "" {
		return true
	}
	return p.noteHealthError(ctx, p.Observe(ctx, s, &p.Options))
}

// noteHealthError fails the rollout if health cannot be read, and returns false instead if the read
// must be repeated. err may be nil.
func (p *planner) noteHealthError(ctx context.Context, err error) bool {
	switch {
	case ctx.Err() != nil:
		return false
	case isTransient(err):
		if p.Retrying != nil {
			p.Retrying(err)
		}
		p.noteOutage()
		return false
	case err != nil:
		p.failure = cmp.Or(p.failure, "health could not be checked: "+err.Error())
	}
	return true
}

// qualify marks err with sdk.ErrUnknownOutcome, unless the commit of the given step is known to
// have failed.
func (p *planner) qualify(err error, step int64) error {
	_, withdrawn := errors.AsType[*WithdrawnError](err)
	if err == nil || withdrawn || p.overwritten || p.last.Offer == nil || p.last.Offer.Step != step {
		return err
	}
	return fmt.Errorf("%w; the value may have been committed: %w", err, sdk.ErrUnknownOutcome)
}

// A guard is what must still be true of a Status when the action planned from it is executed.
type guard struct {
	// modified maps keys to their mod revisions, or to 0 if they must not exist.
	modified map[string]int64
	// reportsUpTo, if set, is the highest mod revision that any report may have.
	reportsUpTo int64
}

func guardOf(s Status, a action) guard {
	g := guard{modified: map[string]int64{s.Key: s.Stored.Revision, configrecord.OfferKey(s.Key): 0}}
	if o := cmp.Or(s.Offer, s.Ignored); o != nil {
		g.modified[configrecord.OfferKey(s.Key)] = o.Step
	}

	if a.verb == commit {
		g.reportsUpTo = s.Revision
		admitted := s.admitted()
		for _, r := range admitted[:min(len(admitted), maxGuarded)] {
			g.modified[r.Record] = r.modified
		}
	}
	return g
}

// transaction returns the request that executes a if its guard holds, and then reads the status.
func transaction(s Status, a action) sdk.Txn {
	read, offerKey := statusOps(s.Key), configrecord.OfferKey(s.Key)

	var writes []sdk.Op
	switch a.verb {
	case writeOffer:
		writes = []sdk.Op{sdk.OpPut(offerKey, a.offer.Encode())}
		if a.offer.Failure == "" {
			// This branch is authorized but never runs. A caller that could not commit therefore
			// fails before any reader gets the value.
			writes = append(writes, sdk.OpTxn(sdk.Txn{Else: []sdk.Op{sdk.OpPut(s.Key, nil)}}))
		}
	case deleteOffer:
		writes = []sdk.Op{sdk.OpDelete(offerKey)}
	case commit:
		writes = []sdk.Op{sdk.OpPut(s.Key, s.Offer.Value), sdk.OpDelete(offerKey)}
	default:
		return sdk.Txn{Then: read}
	}

	t := sdk.Txn{Then: append(writes, read...), Else: read}
	g := guardOf(s, a)
	for key, revision := range g.modified {
		t.If = append(t.If, sdk.CmpMod(key, "=", revision))
	}
	if g.reportsUpTo != 0 {
		t.If = append(t.If, sdk.CmpMod(configrecord.ReportPrefix(s.Key), "<", g.reportsUpTo+1).WithPrefix())
	}
	return t
}

func send(ctx context.Context, c *sdk.Client, t sdk.Txn) (sdk.TxnResult, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return c.Txn(ctx, t)
}

func isTransient(err error) bool {
	return sdk.IsTransient(err) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, sdk.ErrOtherCluster)
}
