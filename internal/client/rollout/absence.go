package rollout

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// An absence describes an untried program that has had no readers before its turn. It is either a job,
// which needs no trial, or a daemon that restarts. A daemon returns and stays; a job ends again.
type absence struct {
	since time.Time // when the program ended or returned
	back  bool
}

// followAbsences updates p.absent. o is the offer of s with an up-to-date account of exits. If a
// program has returned and stayed, it becomes untried again in o, and the result is true.
func (p *planner) followAbsences(s Status, o *configrecord.Offer, now time.Time) (changed bool) {
	if o.Exits == nil || inLastPause(o) {
		p.absent = nil
		return false
	}

	tried := filter(s.exited, func(r Reader) bool { return s.Offer.Admits(r.Rank) })
	for _, program := range withExits(s.Offer, 0) {
		if !isUntried(o, program) && !runs(s.Readers, program) && !runs(tried, program) {
			if p.absent == nil {
				p.absent = make(map[string]absence)
			}
			p.absent[program] = absence{since: now}
		}
	}

	for program, a := range p.absent {
		switch running := runs(s.Readers, program); {
		case isUntried(o, program), a.back && !running:
			delete(p.absent, program)
		case !a.back && running:
			p.absent[program] = absence{since: now, back: true}
		case a.back && now.Sub(a.since) >= max(p.Pause, successorTimeout):
			o.Exits.Untried[program], changed = 0, true
		}
	}
	return changed
}

// awaitsAbsent reports whether a program that has ended may yet turn out to need a trial.
func (p *planner) awaitsAbsent(now time.Time) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(p.absent)), func(a absence) bool {
		return a.back || now.Sub(a.since) < successorTimeout
	})
}
