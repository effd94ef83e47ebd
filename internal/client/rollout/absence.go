package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// An absence describes a program that has had no readers before its turn. It is either a job, which
// needs no trial, or a daemon that restarts. A daemon returns and stays; a job ends again.
type absence struct {
	since      time.Time // when the program last ended or returned
	back       bool
	endedAgain bool
}

// followAbsences updates p.absent. o is the offer of s with an up-to-date account of exits. If a
// program has returned and stayed, it becomes untried again in o, and the result is true.
func (p *planner) followAbsences(s Status, o *configrecord.Offer, now time.Time) (changed bool) {
	last := p.absent
	p.absent = make(map[string]absence)
	if o.Exits == nil || inLastPause(o) {
		return false
	}

	o.Exits.Ended = slices.DeleteFunc(o.Exits.Ended, func(program string) bool {
		a, known := last[program]
		if running := runs(s.Readers, program); !known || running != a.back {
			a = absence{since: now, back: running, endedAgain: a.endedAgain || a.back}
		}
		p.absent[program] = a

		stays := a.back && now.Sub(a.since) >= max(p.Pause, successorTimeout)
		if stays {
			o.Exits.Untried[program], changed = 0, true
		}
		return stays
	})
	return changed
}

// awaitsAbsent reports whether a program that has ended may yet turn out to need a trial. It awaits
// only a program's first return, and the run that was in progress when the waiting began, so that
// frequent jobs cannot keep the rollout from ending.
func (p *planner) awaitsAbsent(now time.Time) bool {
	p.awaitBegan = cmp.Or(p.awaitBegan, now)
	for _, a := range p.absent {
		isFirst := !a.endedAgain && (a.back || now.Sub(a.since) < successorTimeout)
		if isFirst || (a.back && !a.since.After(p.awaitBegan)) {
			return true
		}
	}
	return false
}
