package replay

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/files/agefile"
)

// An attempt is the result of decrypting an object.
type attempt struct {
	index uint64 // of a base, or of a segment's last entry
	base  bool
	time  int64 // of a segment
	err   error // nil, or a wrong key
}

// noteAttempt remembers an encrypted object that the keys opened or did not fit.
func (a *audit) noteAttempt(at attempt, encrypted bool) {
	if encrypted && (at.err == nil || errors.Is(at.err, agefile.ErrWrongKey)) {
		a.attempts = append(a.attempts, at)
	}
}

// suspectHeaders turns locked objects into problems unless a change of recipients explains them.
//
// A damaged header looks like a wrong key. A real change, however, locks the start or the end of a
// timeline, or segments together with the base that a runner takes for its new recipients.
func (a *audit) suspectHeaders(now time.Time) {
	list := a.attempts
	// A segment is read before the base at its last index, so the stable sort keeps it there.
	slices.SortStableFunc(list, func(x, y attempt) int { return cmp.Compare(x.index, y.index) })
	for i := 1; i < len(list); i++ {
		if list[i].err == nil || list[i-1].err != nil {
			continue
		}
		run := list[i:]
		end := slices.IndexFunc(run, func(at attempt) bool { return at.err == nil })
		var suspect bool
		if end > 0 {
			run = run[:end]
			suspect = len(run) == 1 || !slices.ContainsFunc(run, func(at attempt) bool { return at.base })
		} else { // the base for new recipients may be on its way
			suspect = len(run) == 1 && !run[0].base && now.Sub(time.Unix(0, run[0].time)) > archive.BaseGrace
		}
		if !suspect {
			continue
		}
		for _, at := range run {
			problem := fmt.Errorf("an object may be damaged, because the keys open its neighbors: %w", at.err)
			a.report.Locked = slices.DeleteFunc(a.report.Locked, func(err error) bool { return errors.Is(err, at.err) })
			a.problems, a.report.Problems = append(a.problems, problem), append(a.report.Problems, problem)
		}
	}
}
