package catalog

import (
	"slices"

	"github.com/musterhq/muster/internal/protocol/follow"
)

// A topicState is the content of a followed topic. It is immutable.
type topicState struct {
	sub     *subscription
	history string
	digest  uint64
	// rev is no lower than the revision of the topic's last change. It never falls within a history,
	// although members disagree about it.
	rev   int64
	items []*item // sorted by compareKeys
}

// hasService reports whether st is the topic of a service that exists in any data centre.
func (st *topicState) hasService() bool {
	return st.sub.topic.kind == kindService && slices.ContainsFunc(st.items, (*item).inService)
}

// next returns the topic's state after an update, other than a refusal, in the frame f. st is nil
// for a new topic.
func (st *topicState) next(sub *subscription, u *follow.Update, f *follow.Frame) *topicState {
	n := &topicState{sub: sub, history: f.Cluster.History, digest: u.Digest, rev: f.Rev}
	switch {
	case st == nil || st.history != n.history:
		n.items = applyUpdate(nil, u)
	case u.Mode == follow.Delta:
		n.items = applyUpdate(st.items, u)
		n.rev = max(st.rev, u.Rev)
		if !st.hasService() || u.Rev <= st.rev && n.changesService(st) {
			n.rev = max(n.rev, f.Rev)
		}
	case u.Digest == st.digest:
		// The topic may have changed and changed back, which another member's clients have seen.
		rev := min(max(st.rev, u.Rev), f.Rev)
		if rev == st.rev {
			return st
		}
		*n = *st
		n.rev = rev
		return n
	default:
		// A complete state does not show when records were removed, so rev is the frame's.
		n.items = applyUpdate(st.items, u)
	}
	return n
}

// changesService reports whether st differs from old in more than the addresses of hosts.
func (st *topicState) changesService(old *topicState) bool {
	return !slices.EqualFunc(st.items, old.items, sameContent)
}

// sameContent reports whether two items, which may be nil, differ at most in their hosts and
// revisions.
func sameContent(a, b *item) bool { return a == b || a != nil && b != nil && a.content == b.content }
