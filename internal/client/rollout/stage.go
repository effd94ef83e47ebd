package rollout

import (
	"slices"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

// stageSize returns a quarter of the readers, rounded up.
func stageSize(readers []Reader) int { return max(1, (len(readers)+3)/4) }

// nextStage returns the readers to admit once the admitted ones have confirmed o. It ends before the
// second copy of a program that has no admitted reader, so that a bad value cannot take it down.
//
// Readers that joined after the offer get no stage, so that the rollout ends. The exception is one
// copy of an untried program that has no others left.
func nextStage(s Status, o configrecord.Offer) []Reader {
	admitted, waiting := s.admitted(), s.Readers[len(s.upTo(o.Admit)):]
	staying := make(map[string]bool)
	for _, r := range admitted {
		staying[r.Program] = true
	}

	size := stageSize(s.participants(&o))
	if len(admitted) == 0 {
		size = 1
	}
	eligible, seen := 0, make(map[string]bool)
	for i, r := range waiting {
		isNew := !staying[r.Program]
		if isNew && seen[r.Program] {
			size = min(size, i)
		}
		if r.Rank <= o.ID {
			eligible = i + 1
		}
		seen[r.Program] = true
	}
	if eligible > 0 {
		return waiting[:min(size, eligible)]
	}
	next := successors(s, o, slices.DeleteFunc(withExits(&o, 0), func(program string) bool { return staying[program] }))
	return next[:min(1, len(next))]
}

// admit returns the step after o that offers the value to the readers, which are sorted by rank.
func admit(o configrecord.Offer, readers []Reader) configrecord.Offer {
	for _, r := range readers {
		if canSucceed(&o, r) {
			o.Successors = append(slices.Clone(o.Successors), r.Rank)
			continue
		}
		o.Admit = r.Rank
		if !isSuccessor(&o, r) {
			o.Admitted++
		}
		if isBystander(&o, r) {
			o.Scope = &configrecord.Scope{Programs: o.Scope.Programs, Bystanders: o.Scope.Bystanders + 1}
		}
	}
	o.Ask, o.Confirm = o.Admit, false
	return o
}
