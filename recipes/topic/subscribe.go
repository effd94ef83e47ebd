package topic

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Start is where a subscription begins.
type Start struct {
	oldest  bool
	rev     int64
	seq     int64 // of the message at rev that was seen last; 0 if all were
	cursor  string
	history string // of rev; "" if unknown
}

// FromNow begins with the first message published after the loop began.
func FromNow() Start { return Start{} }

// FromOldest begins with the oldest message that is kept.
func FromOldest() Start { return Start{oldest: true} }

// FromRevision begins after a revision of the store: with that of a read, what has happened since.
func FromRevision(rev int64) Start { return Start{rev: rev} }

// FromMessage begins after a message or gap that an earlier subscription yielded. Only its Seq, Revision and
// History count.
func FromMessage(m Message) Start { return Start{rev: m.Revision, seq: m.Seq, history: m.History} }

// FromCursor begins after what was last saved under this name, or with the oldest message if nothing was.
func FromCursor(name string) Start { return Start{cursor: name} }

// subscription is how far one is.
//
// Invariant: every message up to seq was yielded, as itself or in a gap, and so was everything published before revision
// next.
type subscription struct {
	*Topic
	yield   func(Message, error) bool
	seq     int64  // -1 until a number is known
	rev     int64  // of message seq
	next    int64  // 0: from now on
	history string // that these numbers belong to; "" if unknown
	// unproven is set while the position is one that was given without a history.
	unproven bool
}

// errLeft: the consumer has left the loop.
var errLeft = errors.New("left")

// Subscribe yields messages as they are published, and ends with ctx or a permanent error. It waits through outages. While the loop's body runs nothing
// is received, and the member holds the messages back.
func (t *Topic) Subscribe(ctx context.Context, from Start) iter.Seq2[Message, error] {
	return func(yield func(Message, error) bool) {
		s := &subscription{Topic: t, yield: yield, seq: -1, history: from.history}
		err := s.start(ctx, from)
		for !errors.Is(err, errLeft) {
			switch {
			case err == nil:
				err = s.watch(ctx)
			case errors.Is(err, errNewHistory):
				err = s.rejoin(ctx)
			case errors.Is(err, sdk.ErrCompacted):
				err = s.read(ctx, false)
			default:
				yield(Message{}, t.describe(err))
				return
			}
		}
	}
}

func (s *subscription) start(ctx context.Context, from Start) error {
	if from.cursor != "" {
		r, err := outcome.Get(ctx, s.client, s.cursor(from.cursor))
		if err != nil {
			return err
		}
		s.history = s.client.History()
		kv, ok := r.First()
		if !ok {
			return s.read(ctx, true)
		}
		if _, err := fmt.Sscanf(string(kv.Value), "%d %d", &s.seq, &s.rev); err != nil {
			return fmt.Errorf("cursor %s is %q: %w; delete key %q", from.cursor, kv.Value, err, kv.Key)
		}
		s.next = s.rev // from the same revision on: it may have more messages
		if simbug.On(simbug.CursorCutsBatch) {
			s.next++
		}
		if s.rev > r.Header.Revision {
			return fmt.Errorf("%w: %s is at revision %d of %d, so the store was restored to an earlier state; delete key %q to begin with the oldest message",
				ErrAhead, from.cursor, s.rev, r.Header.Revision, kv.Key)
		}
		return nil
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
	return nil
}

// watch yields what is published, out of the store's history as long as that reaches back.
func (s *subscription) watch(ctx context.Context) error {
	opts := []sdk.Option{sdk.WithPrefix(), sdk.WithFilterDelete(), sdk.WithCreatedNotify()}
	if s.next > 0 {
		opts = append(opts, sdk.WithRev(s.next))
	}
	for b, err := range s.client.Watch(ctx, s.all(), opts...) {
		if err != nil {
			return err
		}
		if err := s.checkHistory(); err != nil {
			return err
		}
		if s.next == 0 {
			s.next = b.Header.Revision + 1 // this is "now"
		}
		for _, e := range b.Events {
			if err := s.deliver(e.KV); err != nil {
				return err
			}
		}
	}
	return context.Cause(ctx)
}

// deliver yields a message unless it was, and before it the gap if there is one.
func (s *subscription) deliver(kv sdk.KV) error {
	m, err := s.message(kv)
	if err != nil {
		return err
	}
	if m.Seq <= s.seq {
		if !s.anew(m.Revision) {
			return nil
		}
		s.seq = 0
	}
	if missed := m.Seq - 1 - s.seq; s.seq >= 0 && missed > 0 {
		if err := s.gap(m.Seq-1, missed, m.Revision-1); err != nil {
			return err
		}
	}
	s.seq, s.rev, s.next = m.Seq, m.Revision, m.Revision
	m.History, s.unproven = s.history, false
	if !s.yield(m, nil) {
		return errLeft
	}
	return nil
}

// anew tells whether the topic was deleted and begun anew, given a revision at which a number up to seq was published. The next
// revision says nothing: a deletion takes one of its own, and a gap that ends within a batch has the revision before it.
func (s *subscription) anew(rev int64) bool { return rev > s.rev+1 }

// gap yields that messages up to seq are missed.
func (s *subscription) gap(seq, missed, rev int64) error {
	s.seq, s.rev, s.unproven = seq, rev, false
	if simbug.On(simbug.GapUntold) {
		return nil
	}
	if !s.yield(Message{Seq: seq, Revision: rev, Missed: missed, History: s.history}, nil) {
		return errLeft
	}
	return nil
}

// page is how many messages are read at once.
const page = 32

// read yields what is kept of the messages that the history doesn't have any more, as of one revision, and goes on
// behind that.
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
	last, err := parse(end)
	if err != nil {
		return err
	}
	if s.seq > 0 && s.anew(end.CreateRevision) {
		s.seq = 0 // the topic was begun anew
	}
	if last.Seq < s.seq { // the store was restored: report that, and repeat all that is kept
		if err := s.gap(0, -1, end.CreateRevision-1); err != nil {
			return err
		}
	}
	if err := s.checkNumbering(ctx, last.Seq, end.ModRevision, rev); err != nil {
		return err
	}
	from, first := s.log(s.seq+1), true
	for more := true; more; first = false {
		opts := []sdk.Option{sdk.WithRange(sdk.PrefixEnd(s.all())), sdk.WithLimit(page), sdk.WithRev(rev)}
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
			if err := s.behind(ctx, r.KVs, last.Seq, rev); err != nil {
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

// behind tells of a gap that the numbers of what is kept don't show: because nothing is kept of what was published, or
// because no number is known yet.
func (s *subscription) behind(ctx context.Context, kept []sdk.KV, last, rev int64) error {
	switch {
	case len(kept) == 0 && s.seq >= 0 && last > s.seq:
		return s.gap(last, last-s.seq, rev)
	case len(kept) == 0 && s.seq < 0:
		return s.gap(last, -1, rev)
	case len(kept) == 0 || s.seq >= 0:
		return nil
	}
	m, err := s.message(kept[0])
	if err != nil || m.Seq == 1 {
		return err
	}
	before, err := outcome.Get(ctx, s.client, s.log(m.Seq-1), sdk.WithRange(s.log(m.Seq)), sdk.WithRev(rev), sdk.WithCountOnly())
	if err != nil || before.Count > 0 {
		return err
	}
	return s.gap(m.Seq-1, -1, m.Revision-1)
}
