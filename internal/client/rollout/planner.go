package rollout

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

const (
	// repeatAfter is how long after its pause a waiting publisher repeats a step. That shows that
	// the rollout is not abandoned, and renews the other readers' answers.
	repeatAfter = 30 * time.Second
	// returnTimeout limits each stage of a withdrawal, so that a reader that hangs does not keep
	// the others on a bad value.
	returnTimeout = 30 * time.Second

	// refusedIt precedes a reader's error in the reason for a withdrawal.
	refusedIt = " refused it: "
)

type verb int

const (
	wait verb = iota
	writeOffer
	deleteOffer
	checkHealth
	commit
	finish
)

// An action is a publisher's next move. A write is valid only for the Status that it was planned
// from.
type action struct {
	verb  verb
	offer configrecord.Offer // for writeOffer
	err   error              // for finish
}

// A planner makes the decisions of one call of Publish or Abort. It never assumes that a write has
// succeeded, but learns that from the next Status.
//
// With readers of ranks 1 to 3, the offer's Admit and Ask go through these steps, where c marks
// Confirm:
//
//	0,1c  1,1  (pause)  1,2c  2,2  (pause)  2,3c  3,3  (pause)  3,3c  commit
type planner struct {
	Options
	value  []byte
	abort  bool
	result Result
	trials trials
	health health

	// cluster and base are set once the planner has proposed or adopted an offer, and last is the
	// latest Status that had that offer.
	cluster uint64
	base    int64
	last    Status

	// contact is the revision since which the planner has been in contact with the cluster. Answers
	// to earlier steps may be arbitrarily old.
	contact                           int64
	stageBegan, stepBegan, pauseBegan time.Time

	// vacancyBegan is when the planner began to wait for a new copy of an untried program.
	vacancyBegan time.Time
	// absent holds the programs that have ended before their turn. awaitBegan is when only they first
	// kept the rollout from ending.
	absent     map[string]absence
	awaitBegan time.Time
	// earlierExits is the number of exits that the offer recorded when it was adopted.
	earlierExits int

	failure     string
	cannotWrite bool // the cluster has rejected a step of the withdrawal
	overwritten bool // the offer was seen to be invalid, so it was not committed
}

// next returns the action for s.
func (p *planner) next(s Status, now time.Time) action {
	if p.contact == 0 {
		p.contact, p.stageBegan = s.Revision, now
	}

	if o := s.Ignored; o != nil {
		if o.Version > configrecord.Version && !p.abort {
			return action{verb: finish, err: ErrBusy}
		}
		p.overwritten = p.overwritten || (p.base != 0 && o.Base == p.base)
		return action{verb: deleteOffer}
	}

	switch {
	case p.base != 0 && (s.Cluster != p.cluster || s.Stored.Revision != p.base):
		return p.finishChanged(s)
	case p.last.Offer != nil && (s.Offer == nil || s.Offer.ID != p.last.Offer.ID):
		return p.finishWithdrawn(s, now)
	case s.Offer == nil:
		return p.propose(s, now)
	case !p.abort && s.Offer.Failure == "" && !bytes.Equal(s.Offer.Value, p.value):
		if !p.ReplaceAbandoned || !s.Abandoned(now) {
			return action{verb: finish, err: ErrBusy}
		}
		p.failure = "its rollout was abandoned, and another value replaces it"
	}

	p.failure = cmp.Or(s.Offer.Failure, p.failure, p.findFailure(s))
	if p.HideErrors {
		p.failure = HideError(p.failure)
	}
	p.track(s, now)
	if p.failure != "" {
		return p.withdraw(s, now)
	}
	return p.advance(s, now)
}

// propose begins a rollout. The first step admits nobody.
func (p *planner) propose(s Status, now time.Time) action {
	switch {
	case p.abort:
		return action{verb: finish, err: ErrNoRollout}
	case s.Stored.Revision == 0:
		return action{verb: finish, err: ErrNoKey}
	case bytes.Equal(s.Stored.Data, p.value):
		p.result = Result{Revision: s.Stored.Revision, Unchanged: true, Readers: len(s.Readers)}
		return action{verb: finish}
	case len(s.Readers) == 0:
		return action{verb: finish, err: ErrNoReaders}
	}

	p.cluster, p.base = s.Cluster, s.Stored.Revision
	return p.write(p.account(s, &configrecord.Offer{
		Version: configrecord.Version, Value: p.value, Cluster: p.cluster, Base: p.base,
		Ask: s.Readers[0].Rank, Confirm: true,
	}), now)
}

// track adopts the offer of s, and notes when its step and its stage began.
func (p *planner) track(s Status, now time.Time) {
	o, last := s.Offer, cmp.Or(p.last.Offer, &configrecord.Offer{})
	if o.Step != last.Step {
		p.stepBegan = now
	}
	moved := o.Admit != last.Admit || o.Ask != last.Ask
	if inLastPause(o) && inLastPause(last) && o.Failure == "" {
		moved = false
	}
	if slices.ContainsFunc(o.Successors, func(rank int64) bool { return !slices.Contains(last.Successors, rank) }) {
		moved, p.vacancyBegan = true, time.Time{}
	}
	if moved || o.Confirm != last.Confirm || o.Failure != last.Failure {
		p.stageBegan, p.pauseBegan = now, time.Time{}
	}
	if o.Exits != nil {
		p.result.Exited = o.Exits.Count
	}
	if p.last.Offer == nil {
		p.earlierExits = p.result.Exited
	}

	p.result.Resumed = p.result.Resumed || p.base == 0
	p.trials.observe(p.last, s)
	p.result.Offered = max(p.result.Offered, o.Admitted+len(o.Successors))
	p.result.Used = max(p.result.Used, len(s.Using(o.ID)))
	if p.failure == "" || p.last.Offer == nil {
		p.result.Readers = len(s.participants(o))
	}
	p.cluster, p.base, p.last = s.Cluster, o.Base, s
}

// findFailure returns the reason to withdraw the offer of s, if there is one.
func (p *planner) findFailure(s Status) string {
	o := s.Offer
	for _, r := range filter(slices.Concat(s.Readers, s.exited), func(r Reader) bool { return o.Admits(r.Rank) }) {
		switch {
		case r.Step >= o.ID && r.Refusal != "":
			reason := r.String() + refusedIt + r.Refusal
			if o.HideErrors {
				return HideError(reason)
			}
			return reason
		case r.Step == o.Step && r.Using != o.ID && !r.Exited:
			return fmt.Sprintf("%s did not apply it", r)
		}
	}

	if reason := p.findLoss(s); reason != "" {
		return reason
	}
	if p.abort {
		return "the rollout was aborted"
	}
	return ""
}

// HideError removes a reader's error from the reason for a withdrawal.
func HideError(reason string) string {
	return EditError(reason, func(string) string { return HiddenError })
}

// HiddenError stands for a reader's error that is not shown.
const HiddenError = "its error may quote the value, so see its log"

// EditError applies edit to the reader's error in the reason for a withdrawal, if there is one.
func EditError(reason string, edit func(string) string) string {
	if reader, text, ok := strings.Cut(reason, refusedIt); ok {
		return reader + refusedIt + edit(text)
	}
	return reason
}

// advance moves a healthy rollout forward.
func (p *planner) advance(s Status, now time.Time) action {
	o := p.account(s, s.Offer)
	// An exit is recorded at once, because its report soon expires, and so is a program's end.
	ended := len(withExits(&o, 0)) < len(withExits(s.Offer, 0))
	returned := p.followAbsences(s, &o, now)
	if o.Step <= p.contact || returned || (o.Exits != nil && (ended || o.Exits.Count > p.result.Exited)) {
		return p.write(o, now)
	}

	if silent := s.Silent(); len(silent) > 0 {
		switch {
		case p.Timeout > 0 && p.pauseBegan.IsZero() && now.Sub(p.stageBegan) >= p.Timeout:
			p.failure = fmt.Sprintf("%s did not answer within %v", silent[0], p.Timeout)
			p.trials.assumeUsed(silent)
			return p.withdraw(s, now)
		case now.Sub(p.stepBegan) >= saturate.Add(p.Pause, repeatAfter):
			return p.write(o, now)
		case p.pauseBegan.IsZero():
			return action{verb: wait}
		}
	}

	if o.Confirm && o.Exits != nil {
		for _, r := range s.admitted() {
			delete(o.Exits.Untried, r.Program)
		}
	}
	if a, ok := p.takeOver(s, o, now); ok {
		return a
	}

	if !o.Confirm {
		p.pauseBegan = cmp.Or(p.pauseBegan, now)
		if now.Sub(p.pauseBegan) < p.Pause {
			if inLastPause(&o) && len(s.admitted()) < len(s.Readers) {
				return p.write(admitJoiners(s, o), now)
			}
			return action{verb: wait}
		}
	}
	return p.endStage(s, o, now)
}

// endStage follows a pause. It asks the admitted readers to confirm the value, and then admits the
// next stage or commits. o is the offer of s with an up-to-date account of exits.
func (p *planner) endStage(s Status, o configrecord.Offer, now time.Time) action {
	// Exits may have shrunk the stage since it was asked.
	stage := nextStage(s, o)
	asked := filter(stage, func(r Reader) bool { return r.Rank <= o.Ask })
	switch {
	case len(stage) == 0 && p.awaitsAbsent(now):
		return action{verb: wait}
	case len(stage) > 0 && (!o.Confirm || len(asked) == 0):
		o.Ask, o.Confirm = stage[len(stage)-1].Rank, true
		return p.write(o, now)
	case !o.Confirm:
		o.Confirm = true
		return p.write(o, now)
	case len(stage) == 0 && o.Admitted+len(o.Successors) == 0:
		p.failure = "all readers left before any was offered the value"
		return p.withdraw(s, now)
	}

	switch {
	case p.Health != nil && p.health.passed != o.Step && now.Before(p.health.recheck):
		return action{verb: wait}
	case p.Health != nil && p.health.passed != o.Step:
		return action{verb: checkHealth}
	case len(asked) > 0:
		return p.write(admit(o, asked), now)
	case p.Health != nil && !inLastPause(&o) && len(s.admitted()) < len(s.Readers):
		return p.write(admitJoiners(s, o), now)
	}
	return action{verb: commit}
}

// withdraw returns the admitted readers to the stored value, the latest stage first.
func (p *planner) withdraw(s Status, now time.Time) action {
	o := *s.Offer
	returning := filter(s.Silent(), func(r Reader) bool { return !o.Admits(r.Rank) })
	switch {
	case p.cannotWrite:
		return action{verb: deleteOffer}
	case o.Failure == "":
		o = p.account(s, s.Offer)
		o.Failure, o.Ask = p.failure, o.Admit
	case len(returning) > 0 && now.Sub(p.stageBegan) < returnTimeout:
		return action{verb: wait}
	case o.Admit == 0:
		return action{verb: deleteOffer}
	}

	admitted := s.upTo(o.Admit)
	o.Admit = 0
	if keep := len(admitted) - stageSize(s.participants(s.Offer)); keep > 0 {
		o.Admit = admitted[keep].Rank - 1
	}
	return p.write(o, now)
}

func (p *planner) write(o configrecord.Offer, now time.Time) action {
	o.Created, o.Due, o.HideErrors = o.ID, now.Add(p.Pause).Unix(), o.HideErrors || p.HideErrors
	return action{verb: writeOffer, offer: o}
}

// finishChanged ends a rollout whose key has changed, by a commit or otherwise.
func (p *planner) finishChanged(s Status) action {
	intact := !p.abort && !p.overwritten && p.failure == "" && s.Cluster == p.cluster
	if !intact || s.Stored.Revision == 0 || !bytes.Equal(s.Stored.Data, p.value) {
		return action{verb: finish, err: ErrSuperseded}
	}

	p.result.Revision = s.Stored.Revision
	if o := p.last.Offer; o != nil {
		p.result.Unconfirmed = filter(missing(p.last.admitted(), s), func(r Reader) bool { return !isBystander(o, r) })
		p.result.Unasked = len(s.Readers) - len(s.participants(o))
		p.result.Readers, p.result.Used = len(p.last.participants(o)), len(p.last.Using(o.ID)) // some may have exited
	}
	return action{verb: finish}
}

// finishWithdrawn ends a rollout whose offer is gone although the key is unchanged.
func (p *planner) finishWithdrawn(s Status, now time.Time) action {
	o := p.last.Offer
	if !p.abort && !bytes.Equal(o.Value, p.value) {
		// This was the interrupted withdrawal of another value, which only stood in the way.
		*p = planner{Options: p.Options, value: p.value}
		return p.next(s, now)
	}

	// A reader whose last answer is to an earlier step may still be applying the offer.
	p.result.Unconfirmed = filter(s.asked(o), func(r Reader) bool {
		return r.Malformed || r.Using == o.ID || (r.Step >= o.ID && r.Step < o.Step)
	})
	p.trials.summarize(&p.result, s, p.earlierExits)
	if p.abort {
		return action{verb: finish}
	}
	return action{verb: finish, err: &WithdrawnError{Reason: cmp.Or(p.failure, "another command withdrew it")}}
}

// noteOutage records that a request failed with a transient error.
func (p *planner) noteOutage() {
	p.contact, p.health = 0, health{}
	p.vacancyBegan = time.Time{}
}

// noteRejection records that the cluster rejected a, for example because of a quota. It reports
// whether the planner has another way to end the rollout.
func (p *planner) noteRejection(a action, err error) bool {
	if p.last.Offer == nil || (a.verb != writeOffer && a.verb != commit) {
		return false
	}
	p.cannotWrite = p.failure != ""
	p.failure = cmp.Or(p.failure, "the cluster rejected a write: "+err.Error())
	return true
}

// missing returns those of the readers that are not in s.
func missing(readers []Reader, s Status) []Reader {
	return filter(readers, func(r Reader) bool {
		return !slices.ContainsFunc(s.Readers, func(other Reader) bool { return other.Rank == r.Rank })
	})
}
