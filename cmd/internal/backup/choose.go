package backup

import (
	"errors"
	"slices"
	"time"

	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// An answer is a member's response to a request for the log after an anchor.
type answer struct {
	endpoint  string
	err       error // nil if the member continues from the anchor
	history   historyid.ID
	applied   uint64
	hasLeader bool
	fresh     bool  // the member has a command after the anchor
	feed      *feed // open if err is nil
}

// ends reports whether the member will never continue from the anchor.
func (a answer) ends() bool {
	return errors.Is(a.err, source.ErrReleased) || errors.Is(a.err, source.ErrDiverged)
}

// A verdict says what the members' answers mean for a timeline.
type verdict int

const (
	resume    verdict = iota // a member continues the timeline
	undecided                // no member of the cluster has said whether it can
	doubtful                 // some members cannot continue it, but others may yet
	ended                    // no member can continue it
)

// choose returns the verdict for a timeline of the given history, and the answer behind it: the
// best member to follow, or else the most telling failure. There must be at least one answer.
func choose(answers []answer, history historyid.ID) (verdict, answer) {
	own := slices.DeleteFunc(slices.Clone(answers), func(a answer) bool { return a.history.Conflicts(history) })
	if len(own) == 0 {
		return undecided, answer{endpoint: answers[0].endpoint, err: errOtherCluster}
	}
	var released uint64 // the progress of the members that have released the anchor
	for _, a := range own {
		if errors.Is(a.err, source.ErrReleased) {
			released = max(released, a.applied)
		}
	}
	var best answer
	found := false
	for _, a := range own {
		// A member that stopped at the anchor while the cluster went on leads nowhere.
		if a.err != nil || !a.fresh && a.applied < released {
			continue
		}
		if !found || a.hasLeader && !best.hasLeader || a.hasLeader == best.hasLeader && a.applied > best.applied {
			best, found = a, true
		}
	}
	refusal := slices.IndexFunc(own, answer.ends)
	switch {
	case found:
		return resume, best
	case refusal < 0:
		return undecided, own[max(slices.IndexFunc(own, func(a answer) bool { return isRefused(a.err) }), 0)]
	case slices.ContainsFunc(own, func(a answer) bool { return !a.ends() }):
		return doubtful, own[refusal]
	}
	return ended, own[refusal]
}

// A vigil decides when to leave a member that still answers.
type vigil struct {
	leaderless time.Time // since when the member has had no leader
	revision   int64     // the member's revision
	// ahead is a later revision that another member had at the time aheadAt.
	ahead   int64
	aheadAt time.Time
}

func (v *vigil) observe(now time.Time, b source.Batch) {
	v.revision = b.Revision
	if b.HasLeader {
		v.leaderless = time.Time{}
	} else if v.leaderless.IsZero() {
		v.leaderless = now
	}
}

// compare notes the revision of another member.
func (v *vigil) compare(now time.Time, revision int64) {
	if v.ahead <= v.revision {
		v.ahead, v.aheadAt = revision, now
	}
}

// fault returns why the member should be left, or nil.
func (v *vigil) fault(now time.Time) error {
	switch {
	case !v.leaderless.IsZero() && now.Sub(v.leaderless) >= silenceLimit:
		return errNoLeader
	case v.ahead > v.revision && now.Sub(v.aheadAt) >= silenceLimit:
		return errLagging
	}
	return nil
}
