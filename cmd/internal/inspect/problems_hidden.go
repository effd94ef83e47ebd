package inspect

import (
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

// criticalCounts holds the number of critical problems of each kind.
type criticalCounts map[problem.Kind]int

// beyond returns how many of the problems in c are not among those that a caller sees. It compares
// only the numbers, so the result reveals no more than the public metric muster_problems does.
func (c criticalCounts) beyond(seen criticalCounts) (n int) {
	for kind, count := range c {
		n += max(0, count-seen[kind])
	}
	return n
}

func (d diagnosis) critical() criticalCounts {
	counts := criticalCounts{}
	for _, f := range d.found {
		if f.Severity == problem.Critical {
			counts[f.Kind]++
		}
	}
	return counts
}

// diagnoseAll returns the diagnosis that root gets.
func (a *API) diagnoseAll(v *machine.View, s *survey) diagnosis {
	return a.diagnose(v, v.PermitReads(""), true, s)
}

// diagnoseFor is like diagnose, but also counts the critical problems that the caller may not see.
func (a *API) diagnoseFor(v *machine.View, permit machine.Permit, root bool, s *survey) diagnosis {
	d, hidden := a.diagnose(v, permit, root, s), 0
	if !root {
		hidden = a.diagnoseAll(v, s).critical().beyond(d.critical())
	}
	d.HiddenCritical = hidden

	// Clients recognize an incomplete check by its summary.
	if hidden > 0 && len(d.found) == 0 && !d.Stale && d.Summary.Kind != "cluster.unchecked" {
		d.Summary = phrase.New("cluster.hidden", "count", hidden)
	}
	return d
}
