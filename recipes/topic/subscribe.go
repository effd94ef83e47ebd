package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/topiccursor"
	"github.com/musterhq/muster/sdk"
)

// A Start is the position at which a subscription begins.
type Start struct {
	oldest bool
	rev    int64
	// seq is the sequence number of the last message that was seen at revision rev. It is 0 if all
	// messages of that revision were seen.
	seq     int64
	cursor  string
	unnamed bool   // FromCursor got an empty name
	history string // history ID that rev belongs to; "" if unknown
	resumes bool   // the position is that of rev and seq, although there is a cursor
	epoch   int64  // of the message at that position
}

// FromNow starts with the first message that is published after the loop begins.
func FromNow() Start { return Start{} }

// FromOldest starts with the oldest retained message.
func FromOldest() Start { return Start{oldest: true} }

// FromRevision starts with the first message published after revision rev of the store, such as the
// revision of an earlier read.
func FromRevision(rev int64) Start { return Start{rev: rev} }

// FromMessage starts after a message or gap that an earlier subscription yielded. It uses only m's
// Seq, Revision, History and Epoch.
func FromMessage(m Message) Start {
	return Start{rev: m.Revision, seq: m.Seq, history: m.History, epoch: m.Epoch}
}

// FromCursor starts after the message last passed to [Topic.Save] with this name.
//
// If the cursor does not exist, the subscription creates it before the oldest retained message. The
// cursor has a lag from then on, and a later subscription is told of the messages that it missed.
// If a permission, a quota or a full store refuses the write, the subscription starts with the
// oldest message all the same.
//
// The subscription follows the cursor's moves, so its sequence numbers can jump or go back. A save
// by another subscriber is not a move.
func FromCursor(name string) Start { return Start{cursor: name, unnamed: name == ""} }

// FromCursorAfter resumes a subscription of the named cursor after m, like [FromMessage]. It follows
// the cursor's moves, including those since m was delivered.
func FromCursorAfter(name string, m Message) Start {
	from := FromMessage(m)
	from.cursor, from.unnamed, from.resumes = name, name == "", true
	return from
}

// subscription is the state of one Subscribe loop.
//
// Invariant: every message up to seq, and every message published before revision next, has been
// yielded, reported in a gap, or passed by a move.
type subscription struct {
	*Topic
	emit    func(Message) error // yields a message or a gap, unless the subscription has ended
	seq     int64               // last sequence number yielded; -1 until one is known
	rev     int64               // revision of the message whose sequence number is s.seq
	next    int64               // revision to watch from; 0 means the current revision
	history string              // history ID that the fields above belong to; "" if unknown
	// unproven is true if the start position had no history ID, so the cluster may have been
	// restored from a backup since then. It is cleared when the subscription first yields a message
	// or a notice of missed messages.
	unproven bool

	follower   *follower        // nil without a cursor
	mark       cursorvalue.Mark // of the last move that was applied
	epoch      int64            // see Message.Epoch
	isRestored bool             // the subscription begins with a gap of unknown size
}

// errStopped means that the caller has exited its loop over the subscription.
var errStopped = errors.New("left")

// Subscribe yields the messages after the given start position, and blocks while it waits for new
// ones. It waits through outages, and ends by yielding an error when ctx ends or a failure is
// permanent, such as [ErrAhead]. While the loop body runs, the member holds back further messages.
// Once ctx has ended, Subscribe yields no further message, even if it has already received some.
func (t *Topic) Subscribe(ctx context.Context, from Start) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		s := &subscription{Topic: t}
		s.messages(ctx, from)(yield)
	}
}

// messages implements Subscribe, for one loop.
func (s *subscription) messages(ctx context.Context, from Start) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer func() {
			cancel()
			if s.follower != nil {
				s.follower.running.Wait()
			}
		}()

		s.seq, s.history, s.epoch = -1, from.history, from.epoch
		s.emit = func(m Message) error {
			if err := stopReason(ctx); err != nil {
				return err
			}
			m.Epoch = s.epoch
			if !yield(m, nil) {
				return errStopped
			}
			return nil
		}
		err := s.start(ctx, from)
		for !errors.Is(err, errStopped) {
			switch {
			case err == nil:
				err = s.untilMoved(ctx, s.watch)
			case ctx.Err() != nil: // the cause may be any error, also one of those below
				yield(Message{}, s.describe(wrap(err, ctx.Err())))
				return
			case errors.Is(err, errMoved):
				err = s.applyMove(ctx)
			case errors.Is(err, errNewHistory):
				err = s.rejoin(ctx)
			case errors.Is(err, sdk.ErrCompacted):
				err = s.read(ctx, false)
			default:
				yield(Message{}, s.describe(err))
				return
			}
		}
	}
}

func (s *subscription) start(ctx context.Context, from Start) error {
	if from.unnamed {
		return fmt.Errorf("%w: FromCursor requires a cursor's name", sdk.ErrInvalid)
	}
	if from.cursor != "" && !from.resumes {
		return s.startAtCursor(ctx, from.cursor)
	}
	if from.oldest {
		return s.read(ctx, true)
	}
	if from.seq > 0 {
		s.seq, s.rev, s.next = from.seq, from.rev, from.rev
		s.unproven = from.history == ""
	} else if from.rev > 0 {
		s.next = from.rev + 1
	}
	if !from.resumes {
		return nil
	}

	_, v, rev, err := s.readCursor(ctx, from.cursor)
	if err != nil && !errors.Is(err, ErrNoCursor) {
		return err
	}
	if s.epoch == 0 && from.rev > v.Sought { // otherwise the seek is still to be followed
		s.epoch = v.Epoch
	}
	s.epoch = cmp.Or(s.epoch, cursorvalue.FirstEpoch)
	s.follow(ctx, from.cursor, v, rev)
	return nil
}

func (s *subscription) startAtCursor(ctx context.Context, name string) error {
	created := false
	_, v, rev, err := s.readCursor(ctx, name)
	if errors.Is(err, ErrNoCursor) {
		created = topiccursor.Create(ctx, s.client, s.prefix, name)
		_, v, rev, err = s.readCursor(ctx, name)
	}
	exists := err == nil
	if !exists && !errors.Is(err, ErrNoCursor) {
		return err
	}
	if v.Revision > rev {
		return fmt.Errorf("%w: %s is at revision %d but the store is at %d, "+
			"so the store was restored to an earlier state; delete key %q to begin with the oldest message",
			ErrAhead, name, v.Revision, rev, s.cursor(name))
	}

	s.history, s.mark, s.epoch = s.client.History(), v.Mark, cmp.Or(v.Epoch, cursorvalue.FirstEpoch)
	s.follow(ctx, name, v, rev)
	if exists {
		s.seq, s.rev, s.next = v.Seq, v.Revision, v.Revision // the same revision may have more messages
	}
	if simbug.On(simbug.CursorCutsBatch) {
		s.next++
	}

	if s.isRestored {
		v.Missed = -1
	}
	if v.Missed != 0 {
		if err := s.emit(Message{Seq: v.Seq, Revision: v.Revision, Missed: v.Missed, History: s.history}); err != nil {
			return err
		}
	}
	if !exists {
		return s.read(ctx, true)
	}
	if created {
		return s.read(ctx, false) // a watch would search the history since the oldest message
	}
	return nil
}

// watch yields messages from a watch, until it fails or its revision is compacted.
func (s *subscription) watch(ctx context.Context) error {
	opts := []sdk.Option{sdk.WithPrefix(), sdk.WithFilterDelete(), sdk.WithCreatedNotify()}
	if s.next > 0 {
		opts = append(opts, sdk.WithRev(s.next))
	}
	for b, err := range s.client.Watch(ctx, s.logPrefix(), opts...) {
		if err != nil {
			return err
		}
		if err := s.checkHistory(); err != nil {
			return err
		}
		if s.next == 0 {
			// A subscription that uses FromNow starts after the revision at which the watch was
			// created.
			s.next = b.Header.Revision + 1
		}
		for _, e := range b.Events {
			if err := s.deliver(e.KV); err != nil {
				return err
			}
		}
	}
	return context.Cause(ctx)
}

// deliver yields a message. If earlier messages were missed, it first yields a notice of the gap.
// It skips a message that was already yielded.
func (s *subscription) deliver(kv sdk.KV) error {
	m, err := s.parseMessage(kv)
	if err != nil {
		return err
	}
	if s.isMoved() {
		return errMoved
	}
	if m.Seq <= s.seq {
		if !s.wasRecreated(m.Revision) {
			return nil
		}
		s.seq = 0
	}
	if missed := m.Seq - 1 - s.seq; s.seq >= 0 && missed > 0 {
		if err := s.gap(m.Seq-1, missed, m.Revision-1); err != nil {
			return err
		}
		if s.isMoved() {
			return errMoved
		}
	}
	s.seq, s.rev, s.next = m.Seq, m.Revision, m.Revision
	m.History, s.unproven = s.history, false
	return s.emit(m)
}

// wasRecreated reports whether the topic was deleted and created again. The argument is the
// revision of a message whose sequence number is at most s.seq. Normally that revision is at most
// s.rev, so a higher one indicates a new topic.
//
// The revision s.rev+1 is an exception, because it leaves no revision in between for the deletion.
// It occurs when a gap ends within a batch of messages, since s.rev is then the revision before
// that batch.
func (s *subscription) wasRecreated(rev int64) bool { return rev > s.rev+1 }

func (s *subscription) gap(seq, missed, rev int64) error {
	s.seq, s.rev, s.unproven = seq, rev, false
	if simbug.On(simbug.GapUntold) {
		return nil
	}
	return s.emit(Message{Seq: seq, Revision: rev, Missed: missed, History: s.history})
}

// pageSize is the number of messages per read.
const pageSize = 32

// read yields the retained messages as of one revision. It is used when a watch cannot supply them.
// The next watch continues after that revision.
func (s *subscription) read(ctx context.Context, oldest bool) error {
	r, err := outcome.Get(ctx, s.client, s.prefix+"tail")
	if err != nil {
		return err
	}
	if err := s.checkHistory(); err != nil {
		return err
	}
	rev := r.Header.Revision
	end, ok := r.First()
	if !ok {
		s.next = rev + 1
		return nil // nothing was published yet
	}
	last, err := parseTail(end)
	if err != nil {
		return err
	}
	if s.seq > 0 && s.wasRecreated(end.CreateRevision) {
		s.seq = 0 // the topic was recreated
	}
	// A lower sequence number means that the store was restored. Report a gap, then replay all
	// retained messages.
	if last.Seq < s.seq {
		if err := s.gap(0, -1, end.CreateRevision-1); err != nil {
			return err
		}
	}
	if err := s.checkNumbering(ctx, last.Seq, end.ModRevision, rev); err != nil {
		return err
	}
	from, first := s.log(s.seq+1), true
	for more := true; more; first = false {
		opts := []sdk.Option{sdk.WithRange(sdk.PrefixEnd(s.logPrefix())), sdk.WithLimit(pageSize), sdk.WithRev(rev)}
		if s.seq < 0 && !oldest {
			opts = append(opts, sdk.WithMinCreateRev(s.next))
		}
		r, err := outcome.Get(ctx, s.client, from, opts...)
		if err != nil {
			return err
		}
		if err := s.checkHistory(); err != nil {
			return err
		}
		if first && !oldest && end.ModRevision >= s.next {
			if err := s.reportHiddenGap(ctx, r.KVs, last.Seq, rev); err != nil {
				return err
			}
		}
		for _, kv := range r.KVs {
			if err := s.deliver(kv); err != nil {
				return err
			}
			from = kv.Key + "\x00"
		}
		more = r.More
	}
	s.next = rev + 1
	return nil
}

// reportHiddenGap yields a notice of missed messages in the two cases that the method deliver
// cannot detect. Either the topic retains no later message, or the subscription does not know a
// sequence number yet.
func (s *subscription) reportHiddenGap(ctx context.Context, kept []sdk.KV, last, rev int64) error {
	switch {
	case len(kept) == 0 && s.seq >= 0 && last > s.seq:
		return s.gap(last, last-s.seq, rev)
	case len(kept) == 0 && s.seq < 0:
		return s.gap(last, -1, rev)
	case len(kept) == 0 || s.seq >= 0:
		return nil
	}
	m, err := s.parseMessage(kept[0])
	if err != nil || m.Seq == 1 {
		return err
	}
	before, err := outcome.Get(ctx, s.client, s.log(m.Seq-1), sdk.WithRange(s.log(m.Seq)), sdk.WithRev(rev), sdk.WithCountOnly())
	if err != nil || before.Count > 0 {
		return err
	}
	return s.gap(m.Seq-1, -1, m.Revision-1)
}
