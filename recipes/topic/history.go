package topic

import (
	"context"
	"errors"

	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// errNewHistory means that a subscription's position is from before the store was restored or
// replaced.
var errNewHistory = errors.New("the store was restored or replaced")

// isForeign reports whether the given history ID is known to differ from the client's current one.
func (t *Topic) isForeign(history string) bool {
	current := t.client.History()
	return history != "" && current != "" && history != current
}

// checkHistory returns errNewHistory if the store was restored or replaced. It must be called after
// each response, before the response is used.
func (s *subscription) checkHistory() error {
	if s.history == "" {
		s.history = s.client.History()
	}
	if s.isForeign(s.history) {
		return errNewHistory
	}
	return nil
}

// minRestoredRevision is a lower bound for the revisions after a restore with default options. Such
// a restore normally continues at a revision above 10^12. If the leader's clock is unusable, it
// continues at the backup's revision plus 10^9.
const minRestoredRevision = 1_000_000_000

// checkNumbering detects a restore when the subscription's position has no history ID. It returns
// errNewHistory if the last delivered sequence number now belongs to a newer message.
//
// If the message with that number was trimmed, the revisions are the only evidence. When they
// suggest a restore, checkNumbering also returns errNewHistory, unless the subscriber will be told
// of a gap anyway.
//
// The parameters describe the topic's tail: last is its sequence number, tailRev is its mod
// revision, and rev is the revision at which it was read.
func (s *subscription) checkNumbering(ctx context.Context, last, tailRev, rev int64) error {
	if s.seq <= 0 {
		return nil
	}
	r, err := outcome.Get(ctx, s.client, s.log(s.seq), sdk.WithRange(s.log(s.seq+2)), sdk.WithRev(rev), sdk.WithKeysOnly())
	if err != nil {
		return err
	}
	kv, ok := r.First()
	if ok && kv.Key < s.log(s.seq+1) { // the message is still there
		if s.wasRecreated(kv.CreateRevision) {
			return errNewHistory
		}
		return nil
	}
	// The next message normally has a later revision, so a later revision alone is no sign of a
	// restore. The revision must also be at least minRestoredRevision.
	maybeRestored := ok && s.wasRecreated(kv.CreateRevision) && kv.CreateRevision >= minRestoredRevision
	if s.unproven && (maybeRestored || last == s.seq && s.wasRecreated(tailRev)) {
		return errNewHistory
	}
	return nil
}

// rejoin resumes the subscription after the store was restored or replaced. The old and new
// sequence numbers are not comparable, so it first reports a gap of unknown size to the subscriber.
// It then continues with the first message whose revision is after the subscription's position. If
// the old and new revisions are not comparable either, it continues with the oldest message.
func (s *subscription) rejoin(ctx context.Context) error {
	history := s.client.History()
	r, err := outcome.Get(ctx, s.client, s.prefix+"tail")
	if err != nil {
		return err
	}
	rev, since := r.Header.Revision, max(s.next, s.rev+1)
	if since > rev+1 || !sameLineage(s.history, history) {
		since = 1
	}
	var last tail
	if kv, ok := r.First(); ok {
		if last, err = parseTail(kv); err != nil {
			return err
		}
	}
	r, err = outcome.Get(ctx, s.client, s.logPrefix(), sdk.WithPrefix(), sdk.WithMinCreateRev(since), sdk.WithLimit(1), sdk.WithRev(rev), sdk.WithKeysOnly())
	if err != nil {
		return err
	}
	seq := last.Seq
	if kv, ok := r.First(); ok {
		first, err := s.parseMessage(kv)
		if err != nil {
			return err
		}
		seq, rev = first.Seq-1, first.Revision-1
	}
	s.history, s.next = history, rev
	return s.gap(seq, -1, rev)
}

// sameLineage reports whether two history IDs may descend from the same bootstrap of the cluster.
func sameLineage(a, b string) bool {
	first, _ := historyid.Parse(a) // an invalid ID counts as unknown
	second, _ := historyid.Parse(b)
	return !first.Known() || !second.Known() || first.Lineage == second.Lineage
}
