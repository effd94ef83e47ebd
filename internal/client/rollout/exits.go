package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

const (
	// maxExits is the number of exits of an untried program that fails a rollout.
	maxExits = 3
	// successorTimeout is the least time for which a rollout waits for a new copy of an untried program.
	successorTimeout = 10 * time.Second

	// exitRemedy ends the reason for a withdrawal that normal exits have caused.
	exitRemedy = "if the value is not the cause, use a shorter pause, or let short jobs read the key with a plain get"
)

// account returns a copy of last, the offer of s or its first step, whose account of exits includes
// those in s. It has no account if exits are not tolerated.
func (p *planner) account(s Status, last *configrecord.Offer) configrecord.Offer {
	o := *last
	if !p.AllowExits && (!p.abort || last.Exits == nil) {
		o.Exits = nil
		return o
	}

	e := &configrecord.Exits{Untried: make(map[string]int)}
	o.Exits = e
	if last.Exits != nil {
		e.Count, e.Ended = last.Exits.Count, slices.Clone(last.Exits.Ended)
		maps.Copy(e.Untried, last.Exits.Untried)
	} else {
		for _, r := range s.Readers {
			if s.Offer == nil || r.Rank <= o.ID {
				e.Untried[r.Program] = 0
			}
		}
	}

	// A report that was final before it was admitted is in Seen, and so never counts.
	for _, r := range s.exited {
		e.Seen = append(e.Seen, r.Rank)
		isNew := last.Exits != nil && !slices.Contains(last.Exits.Seen, r.Rank)
		if !isNew || !last.Admits(r.Rank) || isBystander(last, r) {
			continue
		}
		e.Count++
		if i := slices.Index(o.Successors, r.Rank); i >= 0 {
			o.Successors, o.Admitted = slices.Delete(slices.Clone(o.Successors), i, i+1), o.Admitted+1
		}
		if o.Confirm {
			delete(e.Untried, r.Program) // it has stayed through its pause
		} else if isUntried(&o, r.Program) {
			e.Untried[r.Program]++
		}
	}

	// A program that ends before its turn needs no trial, unless it returns; see followAbsences.
	for _, program := range withExits(&o, 0) {
		if e.Untried[program] == 0 && !runs(s.Readers, program) {
			delete(e.Untried, program)
			e.Ended = append(e.Ended, program)
		}
	}
	return o
}

// findLoss returns the reason to withdraw the offer of s because readers have left, if there is one.
func (p *planner) findLoss(s Status) string {
	o := p.account(s, s.Offer)
	if programs := withExits(&o, maxExits); len(programs) > 0 {
		return fmt.Sprintf("%d readers of %s exited before any had used the value for a pause; %s",
			maxExits, programs[0], exitRemedy)
	}

	// A new report has a higher rank than all earlier ones, so it cannot hide a loss.
	present := accountedFor(s, &o) + len(filter(s.Readers, func(r Reader) bool { return isSuccessor(&o, r) }))
	if present >= o.Admitted+len(o.Successors)-cmp.Or(o.Scope, &configrecord.Scope{}).Bystanders {
		return ""
	}
	who := "a reader"
	lost := filter(missing(p.last.Readers, s), func(r Reader) bool {
		return o.Admits(r.Rank) && !isBystander(&o, r) && (o.Exits == nil || !slices.Contains(o.Exits.Seen, r.Rank))
	})
	if len(lost) > 0 {
		who = lost[0].String()
	}
	return who + " stopped or lost contact after it was offered the value"
}

// accountedFor returns how many of o.Admitted are in s or have exited normally, without bystanders.
func accountedFor(s Status, o *configrecord.Offer) int {
	staying := filter(s.upTo(o.Admit), func(r Reader) bool { return !isBystander(o, r) && !isSuccessor(o, r) })
	return len(staying) + cmp.Or(o.Exits, &configrecord.Exits{}).Count
}

// takeOver replaces the readers that have exited during their programs' trials. It returns false if
// the stage can go on.
func (p *planner) takeOver(s Status, o configrecord.Offer, now time.Time) (action, bool) {
	vacant := slices.DeleteFunc(withExits(&o, 1), func(program string) bool { return runs(s.admitted(), program) })
	if next := successors(s, o, vacant); len(next) > 0 {
		if last := next[len(next)-1].Rank; last > o.Ask {
			o.Ask = last
			return p.write(o, now), true
		}
		return p.write(admit(o, next), now), true
	}

	joiners := s.Readers[len(s.upTo(o.ID)):]
	vacant = slices.DeleteFunc(vacant, func(program string) bool { return runs(joiners, program) })
	if len(vacant) == 0 {
		p.vacancyBegan = time.Time{}
		return action{}, false
	}

	p.vacancyBegan = cmp.Or(p.vacancyBegan, now)
	timeout := max(p.Pause, successorTimeout)
	if now.Sub(p.vacancyBegan) < timeout {
		return action{verb: wait}, true
	}
	p.failure = fmt.Sprintf("a reader of %s exited before it had used the value for a pause, "+
		"and no new copy started within %v; %s", vacant[0], timeout, exitRemedy)
	return p.withdraw(s, now), true
}

// successors returns the newest copy of each program that can be admitted out of turn, by rank. It
// prefers one that has been asked, so that copies that keep starting do not delay the choice.
func successors(s Status, o configrecord.Offer, programs []string) []Reader {
	chosen := make(map[string]int64)
	for _, r := range s.Readers {
		rank := chosen[r.Program]
		better := rank == 0 || rank > o.Ask || r.Rank <= o.Ask
		if better && canSucceed(&o, r) && slices.Contains(programs, r.Program) {
			chosen[r.Program] = r.Rank
		}
	}
	return filter(s.Readers, func(r Reader) bool { return chosen[r.Program] == r.Rank })
}

// canSucceed reports whether r may be admitted out of turn.
func canSucceed(o *configrecord.Offer, r Reader) bool {
	return r.Rank > o.ID && !o.Admits(r.Rank) && isUntried(o, r.Program)
}

func isSuccessor(o *configrecord.Offer, r Reader) bool { return slices.Contains(o.Successors, r.Rank) }

// isUntried reports whether o tolerates exits, and still needs a reader of the program to stay for a
// pause.
func isUntried(o *configrecord.Offer, program string) bool {
	_, ok := cmp.Or(o.Exits, &configrecord.Exits{}).Untried[program]
	return ok
}

// withExits returns the untried programs with at least n exits, sorted.
func withExits(o *configrecord.Offer, n int) []string {
	untried := cmp.Or(o.Exits, &configrecord.Exits{}).Untried
	return slices.DeleteFunc(slices.Sorted(maps.Keys(untried)), func(name string) bool { return untried[name] < n })
}

// runs reports whether one of the readers belongs to the program.
func runs(readers []Reader, program string) bool {
	return slices.ContainsFunc(readers, func(r Reader) bool { return r.Program == program })
}
