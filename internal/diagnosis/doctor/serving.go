package doctor

import (
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// checkServing reports the members whose reads fail, unless another rule names the cause.
func (e *Exam) checkServing(add report) {
	explained := false
	e.checkQuorum(func(string, ...any) { explained = true })
	if explained {
		return
	}

	for _, m := range e.Members {
		overloaded := m.Vitals != nil && m.Vitals.Overloaded
		if m.Reads == node.NotServing && !overloaded && !e.isCutOff(m) {
			add("not_serving", "member", m.name())
		}
	}
}

// Gaps returns what could not be checked about the members. It is meant for an Exam without
// troubles, because those explain most gaps.
func (e *Exam) Gaps() (gaps []phrase.Phrase) {
	for _, m := range e.Members {
		add := func(kind string) { gaps = append(gaps, phrase.New("missing."+kind, "member", m.name())) }
		switch {
		case m.IsLearner: // it is not meant to serve
		case m.Reads == node.CatchingUp:
			add("catching_up")
		case m.Reads != node.Serving && !e.Inside:
			add("read")
		}
		// The members' own survey measures those that are behind a proxy or out of reach.
		if m.Status != nil && m.Via == "" && m.Vitals == nil {
			add("metrics")
		}
	}
	return gaps
}
