package node

import (
	"cmp"
	"maps"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/simbug"
)

// A batch is proposed again only if no log can ever commit its earlier copy. That is certain if it was
// not sent, if the leader has rejected it, or if the applied log proves it:
//
//   - Terms never fall along the log. A batch that only the leader of one term may accept is lost once
//     this member has applied an entry of a later term without it.
//   - A leader accepts a member's batches in their order. A batch is lost once this member has applied
//     one that it forwarded later.
//
// While an older batch may have to be sent again, newer ones are held, so that the order is kept.
//
// Neither proof holds for a membership change, for a batch that an installed checkpoint may contain,
// or below machine.FailoverSince, where a forwarded batch names no term. After a change of leader,
// their outcome is unknown.

// A delivery records one attempt to get a batch into the log.
type delivery struct {
	sentTo uint64 // leader that the batch was forwarded to, or 0
	seq    uint64 // sequence number of the forwarding message
	term   uint64 // term in which the batch was proposed or forwarded, and then that of its entry
	index  uint64 // log index, or 0 until it appears in the log

	oneTerm  bool // only an entry of that term can hold the batch, and this member would apply it
	repeated bool // the message was sent more than once
	outlived int  // ticks since an entry of a later term was applied; see abandonUnproven
}

// track records b as in flight.
func (p *proposals) track(b *Batch, sentTo uint64) {
	b.term, b.sentTo = p.term, sentTo
	p.inflight[b.IDs[0]] = b
}

// selectInflight returns the batches in flight that match, oldest first.
func (p *proposals) selectInflight(match func(*Batch) bool) (batches []*Batch) {
	for _, b := range p.inflight {
		if match(b) {
			batches = append(batches, b)
		}
	}
	slices.SortFunc(batches, byAge)
	return batches
}

// noteAppended records the log position of each of this member's batches that appears in ents.
func (p *proposals) noteAppended(ents []*raftpb.Entry) {
	if len(p.inflight) == 0 {
		return
	}
	for _, e := range ents {
		member, id, ok := entryID(e)
		if b := p.inflight[id]; ok && member == p.cfg.ID && b != nil {
			b.index, b.term = e.GetIndex(), e.GetTerm()
			p.releaseData(b)
			b.Data = e.GetData() // shared with the log, so it costs no memory
		}
	}
}

// markApplied stops tracking the batch whose first command has the given ID.
func (p *proposals) markApplied(id uint64) {
	if b := p.inflight[id]; b != nil {
		delete(p.inflight, id)
		p.releaseData(b)
		if b.oneTerm {
			p.appliedSeq = max(p.appliedSeq, b.seq)
		}
	}
}

// noteAppliedTerm must follow markApplied for the entries up to the last applied one, which has the
// given term.
func (p *proposals) noteAppliedTerm(term uint64) {
	if term > p.appliedTerm {
		p.appliedTerm = term
		p.settleLost()
		p.releaseHeld()
	}
}

// noteRestore handles an installed checkpoint, which may contain any batch in flight.
func (p *proposals) noteRestore() {
	if simbug.On(simbug.ResendCovered) {
		return
	}
	for _, b := range p.selectInflight(func(*Batch) bool { return true }) {
		covered := b.index != 0 && b.index <= p.r.AppliedIndex()
		b.oneTerm, b.index = false, 0
		if covered {
			delete(p.inflight, b.IDs[0])
			p.fail(b, ErrLeaderChanged)
		}
	}
}

// settleLost holds or refuses the batches that the applied log proves to be lost.
//
// A deposed leader's own batches are refused, because they may have decisions that only a leader may
// make. So is a batch that a newer one has overtaken, which it could undo.
func (p *proposals) settleLost() {
	isOvertaken := func(b *Batch) bool { return b.sentTo != 0 && b.seq < p.appliedSeq }
	isLost := func(b *Batch) bool {
		if simbug.On(simbug.ResendUnproven) && b.oneTerm && b.term < p.term {
			return true
		}
		wasOverwritten := b.index != 0 && b.term < p.appliedTerm
		return wasOverwritten || (b.oneTerm && (b.term < p.appliedTerm || isOvertaken(b)))
	}

	for _, b := range p.selectInflight(isLost) {
		delete(p.inflight, b.IDs[0])
		if simbug.On(simbug.ReplacedAcked) {
			p.fail(b, nil)
		}
		switch {
		case !b.oneTerm:
			p.fail(b, ErrLeaderChanged)
		case b.sentTo == 0 || b.Data == nil || isOvertaken(b):
			p.fail(b, ErrNoLeader)
		default:
			p.hold(b)
		}
	}
}

// mayResendOlder reports whether a batch in flight may yet have to be sent again.
func (p *proposals) mayResendOlder() bool {
	if simbug.On(simbug.ResendLate) {
		return false
	}
	isOfEarlierTerm := func(b *Batch) bool { return b.oneTerm && b.sentTo != 0 && b.term < p.term }
	return p.interrupted || (p.appliedTerm < p.term && len(p.selectInflight(isOfEarlierTerm)) > 0)
}

// rejectionTicks is how many ticks to wait for rejections from a former leader. A rejection makes
// it safe to resend a batch that would otherwise fail.
const rejectionTicks = 2

// abandonUnproven fails the batches that a change of leader has probably lost, but not certainly.
func (p *proposals) abandonUnproven() {
	for _, b := range p.selectInflight(func(b *Batch) bool { return !b.oneTerm && b.term < p.appliedTerm }) {
		if b.outlived++; b.outlived < rejectionTicks {
			continue
		}
		delete(p.inflight, b.IDs[0])
		if simbug.On(simbug.TellRefused) {
			p.fail(b, ErrNoLeader)
		}
		p.fail(b, ErrLeaderChanged)
	}
}

// isUnconfirmed reports whether b was forwarded in the current term and has not come back in the log.
func (p *proposals) isUnconfirmed(b *Batch) bool {
	return b.oneTerm && b.sentTo != 0 && b.term == p.term && b.index == 0
}

// markInterrupted records that the stream to a member has broken.
func (p *proposals) markInterrupted(to uint64) {
	wasOnStream := func(b *Batch) bool { return b.sentTo == to && p.isUnconfirmed(b) }
	p.interrupted = p.interrupted || len(p.selectInflight(wasOnStream)) > 0
}

// repeatInterrupted sends the unconfirmed batches again after their stream has broken. They keep their
// sequence numbers, so the leader ignores those that it has received.
func (p *proposals) repeatInterrupted() {
	if !p.interrupted || p.leader == 0 {
		return
	}
	p.interrupted = false

	batches := p.selectInflight(p.isUnconfirmed)
	slices.SortFunc(batches, func(a, b *Batch) int { return cmp.Compare(a.seq, b.seq) })
	for _, b := range batches {
		if b.Data != nil && p.prepareResend(b) {
			b.repeated = true
			p.transmit(b)
		}
	}
}

// handleUnsent handles a message that could not be sent. If the message carried a batch, the batch
// is kept for a retry. If it carried a membership change, the change fails.
func (p *proposals) handleUnsent(e *Envelope) {
	switch e.Msg.kind {
	case msgForward, msgForwardInTerm:
		_, id, _ := machine.FirstID(e.Msg.batch)
		if b := p.inflight[id]; b != nil && b.repeated {
			p.markInterrupted(e.To) // an earlier copy may have arrived
		} else if p.takeRejected(id, e.To, e.Msg.seq) != nil {
			b.Data = e.Msg.batch
			p.hold(b)
		}
	case msgChange, msgLaxChange:
		if b := p.takeRejected(e.Msg.seq, e.To, e.Msg.seq); b != nil {
			p.fail(b, ErrNoLeader)
		}
	}
}

// handleRejection handles a reply saying that a forwarded request was not proposed. If the member
// that replied is no longer the leader, the batch is held for the next leader.
func (p *proposals) handleRejection(by uint64, m *Message) {
	for id := range p.inflight {
		b := p.takeRejected(id, by, m.seq)
		if simbug.On(simbug.RefuseInHandOver) && b != nil {
			p.releaseData(b)
		}
		switch {
		case b == nil:
			continue
		case m.code == refusedNoLeader && b.Data != nil:
			p.hold(b)
		default:
			p.fail(b, errorForCode(m.code))
		}
		return
	}
}

// takeRejected removes the batch with the given ID from the in-flight batches and returns it. The
// batch must have been sent to the given member with sequence number seq. The result is nil if the
// batch has since been resent, abandoned or seen in the log.
func (p *proposals) takeRejected(id, by, seq uint64) *Batch {
	b := p.inflight[id]
	if b == nil || b.seq != seq || b.sentTo != by || b.index != 0 {
		return nil
	}
	delete(p.inflight, id)
	return b
}

// dropOverdue drops the batches whose deadline has passed, and fails those that no leader has. A
// batch in flight is not failed, because it may still be applied and produce results. A batch that is
// already in the log is not dropped at all: it is kept until it is applied or lost.
func (p *proposals) dropOverdue() {
	p.held = slices.DeleteFunc(p.held, func(b *Batch) bool {
		late := b.deadline < p.now
		if late {
			p.fail(b, ErrNoLeader)
		}
		return late
	})
	maps.DeleteFunc(p.inflight, func(_ uint64, b *Batch) bool {
		late := b.index == 0 && b.deadline < p.now
		if late {
			p.releaseData(b)
		}
		return late
	})
}
