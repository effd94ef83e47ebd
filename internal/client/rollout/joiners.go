package rollout

import (
	"slices"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// inLastPause reports whether o has admitted the readers that joined after it.
//
// With [Options.Health], the commit needs a pause during which all readers use the value: where
// workers share a port, those with the stored value can hide a bad one from the checks. Readers that
// join during that pause are admitted without restarting it, so that the rollout ends.
func inLastPause(o *configrecord.Offer) bool { return o.Scope != nil && len(o.Scope.Programs) == 0 }

// admitJoiners returns the step after o that admits all readers of s, and begins or continues the
// last pause.
func admitJoiners(s Status, o configrecord.Offer) configrecord.Offer {
	o = admit(o, s.Readers[len(s.upTo(o.Admit)):])
	o.Scope = &configrecord.Scope{Programs: []string{}}
	o.Scope.Bystanders = o.Admitted - accountedFor(s, &o)
	return o
}

// IsBystander reports whether the rollout in progress lets r leave.
func (s Status) IsBystander(r Reader) bool { return isBystander(s.Offer, r) }

// isBystander reports whether r is free to leave. Once admitted, it must answer and may refuse.
func isBystander(o *configrecord.Offer, r Reader) bool {
	return o.Scope != nil && r.Rank > o.ID && !slices.Contains(o.Scope.Programs, r.Program) && !isSuccessor(o, r)
}
