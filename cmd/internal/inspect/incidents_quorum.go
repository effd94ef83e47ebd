package inspect

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/diagnosis/problem"
)

// A member without a quorum cannot tell whether the cluster has lost it too. It therefore records
// what it sees under its own name, and corrects the record if it learns that the others kept their
// quorum.

const (
	noQuorumID = "cluster/no_quorum"
	noLeaderID = "cluster/no_leader"
	// maxReviewGap is the longest time between two reviews of a member that has not stalled.
	maxReviewGap = 2*incidentInterval + peerTimeout
)

// describeOwnView names the observer in an incident that says that there is no quorum or leader.
func describeOwnView(e *history.Event, p problem.Problem, member string) {
	switch args := p.Problem.Args; p.ID {
	case noQuorumID:
		e.Detail = fmt.Sprintf("%s has no quorum: it needs %s of %s voting members, and gets no answer from %s.",
			member, args["need"], args["voters"], args["members"])
	case noLeaderID:
		e.Detail = member + " has no leader, although enough members answer it."
	default:
		return
	}
	e.Hosts = []string{member}
}

// blamesPeer reports whether f says that another member does not answer.
func blamesPeer(f problem.Finding) bool {
	return slices.ContainsFunc([]string{"cluster/down/", "cluster/frozen/", "cluster/silent/"},
		func(prefix string) bool { return strings.HasPrefix(f.ID, prefix) })
}

func (t *incidentTracker) noteQuorumLocked(current bool, now time.Time) {
	if !current {
		t.quorumSince = time.Time{}
		return
	}
	if t.quorumSince.IsZero() || now.Sub(t.last) > maxReviewGap {
		t.quorumSince = now
	}
	t.last = now
}

// quorumFor returns how long this member has been seeing a quorum, or 0.
func (t *incidentTracker) quorumFor(now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.quorumSince.IsZero() || now.Sub(t.last) > maxReviewGap {
		return 0
	}
	return now.Sub(t.quorumSince)
}

// correctOwnView returns the incidents that the peers' replies show to have been this member's
// alone.
func (t *incidentTracker) correctOwnView(replies []reply, member string) (changed []history.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range []string{noQuorumID, noLeaderID} {
		i := t.byID[id]
		if i != nil && i.State == history.Ended && slices.ContainsFunc(replies, i.isRefutedBy) {
			i.Severity, i.Observer = string(problem.Warning), member
			i.Detail = member + " was cut off from the other members, which kept their quorum."
			changed = append(changed, i.Event)
			delete(t.byID, id) // a real loss may follow
		}
	}
	return changed
}

// isRefutedBy reports whether a peer had a quorum during the incident, except for an election at
// its start. A short incident may fall between two of the peer's reviews, and is never refuted.
func (i *incident) isRefutedBy(r reply) bool {
	since := r.received.Add(-r.QuorumFor)
	return i.lasted > maxReviewGap && r.received.After(i.Until) && since.Sub(i.Time) <= maxReviewGap
}
