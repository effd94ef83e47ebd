package topic_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// kept is how many messages the topic keeps.
const kept = 4

// feed is the model of a topic: every message ever published.
type feed struct {
	client *sdk.Client
	topic  *topic.Topic
	revs   []int64 // revision of each message, starting with message 1
	saved  topic.Message
	all    [4]*subscriber
}

// subscriber is the model's state of one subscription.
type subscriber struct {
	from  string
	last  int64 // sequence number of the last message received; -1 if none
	first int64 // sequence number of the first message expected, unless it was trimmed
	slow  bool  // still handling its first message
	turn  chan struct{}
	end   context.CancelFunc

	mu  sync.Mutex
	got []topic.Message
	err error
}

func (f *feed) last() int64 { return int64(len(f.revs)) }

// oldest returns the sequence number of the oldest retained message. The last batch is retained in
// full, however large it is.
func (f *feed) oldest() int64 {
	if f.last() <= kept {
		return 1
	}
	return min(f.last()-kept, int64(slices.Index(f.revs, f.revs[f.last()-1]))) + 1
}

func (f *feed) subscribe(t *testing.T, from string, start topic.Start, first int64) *subscriber {
	ctx, cancel := context.WithCancel(t.Context())
	s := &subscriber{from: from, last: -1, first: first, turn: make(chan struct{}, 1), end: cancel}
	if from == "cursor" {
		s.last = first - 1
	}
	s.turn <- struct{}{}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for m, err := range f.topic.Subscribe(ctx, start) {
			s.mu.Lock()
			s.got, s.err = append(s.got, m), err
			s.mu.Unlock()
			select {
			case <-s.turn:
				s.turn <- struct{}{}
			case <-ctx.Done():
			}
		}
	}()
	t.Cleanup(func() { cancel(); <-done })
	return s
}

// check compares the messages that a subscriber received since the last check with those published.
func (f *feed) check(s *subscriber) error {
	s.mu.Lock()
	got, err := s.got, s.err
	s.got = nil
	s.mu.Unlock()
	if err != nil {
		return fmt.Errorf("it ended with %w", err)
	}
	for _, m := range got {
		next := s.last + 1
		if s.last < 0 {
			next = s.first
		}
		switch {
		case m.Missed != 0 && m.Seq >= f.oldest():
			return fmt.Errorf("gap includes retained message %d", m.Seq)
		case m.Missed > 0 && m.Missed != m.Seq-next+1:
			return fmt.Errorf("gap of %d ends at %d, but the next message was %d", m.Missed, m.Seq, next)
		case m.Missed < 0 && s.last >= 0:
			return fmt.Errorf("gap of unknown size ends at %d, but the last message was %d", m.Seq, s.last)
		case m.Missed == 0 && m.Seq != next:
			return fmt.Errorf("received %d, want %d", m.Seq, next)
		case m.Missed == 0 && (m.Seq > f.last() || string(m.Value) != fmt.Sprint(m.Seq) || m.Revision != f.revs[m.Seq-1]):
			return fmt.Errorf("received %d as %q of revision %d", m.Seq, m.Value, m.Revision)
		}
		s.last = m.Seq
	}
	if want := f.last(); !s.slow && s.last < want && want >= s.first {
		return fmt.Errorf("received up to %d, want %d", s.last, want)
	}
	return nil
}

func (f *feed) publish(t *testing.T, h *modeltest.History, n int) error {
	var values [][]byte
	for range n {
		values = append(values, fmt.Append(nil, int(f.last())+len(values)+1))
	}
	h.Logf("publish %d to %s", f.last()+1, values[n-1])
	seq, err := f.topic.Publish(t.Context(), values...)
	if err != nil || seq != f.last()+int64(n) {
		return fmt.Errorf("publish: %d, %w", seq, errors.Join(err, errors.New("unexpected sequence number")))
	}
	rev, err := f.rev(t)
	for range n {
		f.revs = append(f.revs, rev)
	}
	return err
}

func (f *feed) rev(t *testing.T) (int64, error) {
	r, err := f.client.Get(t.Context(), "x")
	return r.Header.Revision, err
}

func (f *feed) join(t *testing.T, h *modeltest.History, s modeltest.Step) error {
	from, start, first := "now", topic.FromNow(), f.last()+1
	switch s[2] % 4 {
	case 0:
		from, start, first = "oldest", topic.FromOldest(), f.oldest()
	case 1:
		if f.saved.Seq > 0 {
			from, start, first = "cursor", topic.FromCursor("c"), f.saved.Seq+1
		}
	case 2:
		if f.last() > 0 {
			after := int64(s[3]) % f.last()
			// The subscription starts with the first message of the next revision.
			first = int64(slices.IndexFunc(f.revs, func(r int64) bool { return r > f.revs[after] })) + 1
			if first == 0 {
				first = f.last() + 1
			}
			from, start = fmt.Sprintf("revision of %d", after+1), topic.FromRevision(f.revs[after])
		}
	}
	h.Logf("subscriber %d begins from %s", s[1]%4, from)
	if old := f.all[s[1]%4]; old != nil {
		old.end()
	}
	f.all[s[1]%4] = f.subscribe(t, from, start, first)
	return nil
}

func (f *feed) step(t *testing.T, h *modeltest.History, s modeltest.Step) error {
	sub := f.all[s[1]%4]
	switch op := s[0] % 8; {
	case op < 3:
		return f.publish(t, h, int(s[1]%3)+1+int(s[2]/208)*kept)
	case op == 3:
		h.Logf("the history is compacted")
		rev, err := f.rev(t)
		if err == nil {
			err = f.client.Compact(t.Context(), rev)
		}
		if errors.Is(err, sdk.ErrCompacted) {
			err = nil
		}
		return err
	case op < 6 || sub == nil:
		return f.join(t, h, s)
	case op == 6 && sub.last > 0 && sub.last >= f.oldest():
		// Save the position of the last message handled. If the message before it is in the same
		// batch, save that one's position instead.
		f.saved = topic.Message{Seq: sub.last, Revision: f.revs[sub.last-1]}
		if before := sub.last - 1; before > 0 && f.revs[before-1] == f.saved.Revision {
			f.saved.Seq = before
		}
		h.Logf("%d is saved", f.saved.Seq)
		return f.topic.Save(t.Context(), "c", f.saved)
	case sub.slow:
		h.Logf("subscriber %d goes on", s[1]%4)
		sub.slow = false
		sub.turn <- struct{}{}
	default:
		h.Logf("subscriber %d is busy with the next message", s[1]%4)
		sub.slow = true
		<-sub.turn
	}
	return nil
}

func playTopic(t *testing.T, h *modeltest.History, held bool) (err error) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := openMember(t, held).Client(t)
		f := &feed{client: c, topic: topic.New(c, "news", topic.WithMaxCount(kept))}
		for s, ok := h.Next(); ok; s, ok = h.Next() {
			if err = f.step(t, h, s); err != nil {
				return
			}
			<-time.After(time.Second)
			synctest.Wait()
			for i, sub := range f.all {
				if sub == nil {
					continue
				}
				if err = f.check(sub); err != nil {
					err = fmt.Errorf("subscriber %d, from %s: %w", i, sub.from, err)
					return
				}
			}
		}
	})
	return err
}

func TestSubscribersMatchTheModel(t *testing.T) {
	onBothRoutes(t, func(t *testing.T, held bool) {
		play := func(t *testing.T, h *modeltest.History) error { return playTopic(t, h, held) }
		modeltest.Check(t, modeltest.Size{Steps: 60, Runs: 15}, play, simbug.GapUntold, simbug.CursorCutsBatch)
	})
}
