package journal

import (
	"slices"
	"time"
)

const maxAbsences = 256

// An Absence is a period during which a member did not respond to the leader. The leader records
// it.
type Absence struct {
	Member uint64    `json:"member"`
	From   time.Time `json:"from"`
	To     time.Time `json:"to"`
}

// RecordAbsence records a new absence. If a recorded absence of the member began at the same time,
// that one is extended instead.
func (j *Journal) RecordAbsence(a Absence) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.absences = slices.DeleteFunc(j.absences, func(b Absence) bool { return b.Member == a.Member && b.From.Equal(a.From) })
	j.absences = append(j.absences[max(0, len(j.absences)+1-maxAbsences):], a)
}

// Absences returns the most recent periods during which a member did not respond to the leader.
func (j *Journal) Absences() []Absence {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.absences)
}
