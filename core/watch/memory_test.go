package watch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// pullAll returns the revisions of the events that each watcher is sent.
func pullAll(t *testing.T, st *Stream) map[int64][]int64 {
	t.Helper()
	revs := map[int64][]int64{}
	for {
		r, ok, err := st.Poll(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			return revs
		}
		for _, e := range r.Events {
			revs[r.WatchID] = append(revs[r.WatchID], e.Rev)
		}
	}
}

func revisions(from, to int64) (revs []int64) {
	for rev := from; rev <= to; rev++ {
		revs = append(revs, rev)
	}
	return revs
}

func TestPausedStreamsShareOneBudgetAndLoseNothing(t *testing.T) {
	for _, pausedFirst := range []bool{true, false} {
		s := newStore(t, Config{})
		streams := make([]*Stream, 40)
		for i := range streams {
			streams[i] = s.hub.NewStream()
			streams[i].Watch(Request{Key: []byte("k")})
			streams[i].Watch(Request{Key: []byte("k"), PrevKV: true})
		}
		pause := func() {
			for _, st := range streams {
				st.Pause()
			}
		}
		if pausedFirst {
			pause()
		}
		for range 50 {
			s.put("k", strings.Repeat("v", 30<<10))
		}
		if !pausedFirst {
			pause()
		}
		held := 0
		for _, st := range streams {
			held += st.mu.live
		}
		if held > pausedBudget+len(streams)*pausedAllowance {
			t.Errorf("paused first: %t: the streams hold %d bytes", pausedFirst, held)
		}
		for _, st := range streams {
			st.Resume()
			got := pullAll(t, st)
			if want := revisions(2, 51); !slices.Equal(got[0], want) || !slices.Equal(got[1], want) {
				t.Fatalf("paused first: %t: got revisions %v", pausedFirst, got)
			}
		}
		if stats := s.hub.Stats(); s.hub.paused.Load() != 0 || stats.PendingEvents != 0 || stats.Behind != 0 {
			t.Errorf("paused first: %t: %d paused bytes are left, %+v", pausedFirst, s.hub.paused.Load(), stats)
		}
	}
}

type fakeMemory struct {
	held, total int
	err         error
}

func (m *fakeMemory) Reserve(_ context.Context, n int) error {
	if m.err == nil {
		m.held, m.total = m.held+n, m.total+n
	}
	return m.err
}

func (m *fakeMemory) Release() { m.held = 0 }

func TestLargeHistoryIsReadOnlyWithAReservation(t *testing.T) {
	s := newStore(t, Config{})
	for range 30 {
		s.put("large", strings.Repeat("v", 100<<10))
	}
	s.put("small", "v")
	memory := &fakeMemory{err: errors.New("no room")}
	st := s.hub.NewStream()
	st.Memory = memory
	st.Watch(Request{Key: []byte("small"), StartRev: 1})
	if got := pullAll(t, st); len(got[0]) != 1 {
		t.Fatalf("small history without free memory: got revisions %v", got)
	}
	st.Watch(Request{Key: []byte("large"), StartRev: 1, PrevKV: true})
	if _, _, err := st.Poll(t.Context()); !errors.Is(err, memory.err) || s.hub.Stats().PendingEvents != 0 {
		t.Fatalf("large history without free memory: %v, %+v", err, s.hub.Stats())
	}
	memory.err = nil
	if got := pullAll(t, st); !slices.Equal(got[1], revisions(2, 31)) {
		t.Errorf("got revisions %v", got)
	}
	if sent := 59 * 100 << 10; memory.held != 0 || memory.total < sent || memory.total > sent+sent/10 {
		t.Errorf("%+v for %d bytes", memory, sent)
	}
}

func TestALargeRevisionReachesManyWatchersOfAStreamInParts(t *testing.T) {
	const watchers, keys = 200, 2000
	s := newStore(t, Config{})
	st := s.hub.NewStream()
	for range watchers {
		st.Watch(Request{Key: []byte("k"), End: []byte("l")})
	}
	var ops []op
	for i := range keys {
		ops = append(ops, op{key: fmt.Sprint("k", i)})
	}
	s.commit(op{key: "k"})
	s.commit(ops...)
	s.commit(op{key: "k"})
	s.notify()
	got := map[int64][]int64{}
	for r, ok, _ := st.Poll(t.Context()); ok; r, ok, _ = st.Poll(t.Context()) {
		if pending := s.hub.Stats().PendingEvents; pending > 2*maxGathered {
			t.Fatalf("%d events are queued", pending)
		}
		for _, e := range r.Events {
			got[r.WatchID] = append(got[r.WatchID], e.Rev)
		}
	}
	want := slices.Concat([]int64{2}, slices.Repeat([]int64{3}, keys), []int64{4})
	for id := range int64(watchers) {
		if !slices.Equal(got[id], want) {
			t.Fatalf("watcher %d got %d events, want %d in order", id, len(got[id]), len(want))
		}
	}
}

func TestOneOwnerCannotTakeAllWatchers(t *testing.T) {
	create := func(st *Stream, owner string, key []byte) error {
		st.Watch(Request{Key: key, Owner: owner})
		r, _, _ := st.Poll(t.Context())
		return r.Err
	}
	for name, c := range map[string]struct {
		limit, admitted int
		key             []byte
	}{
		"many":      {640, 640, []byte("k")},
		"long keys": {0, 16, make([]byte, 1<<20)},
	} {
		s := newStore(t, Config{MaxWatchers: c.limit})
		st, n := s.hub.NewStream(), 0
		for create(st, "heavy", c.key) == nil {
			n++
		}
		if n != c.admitted {
			t.Errorf("%s: a single owner has %d watchers, want %d", name, n, c.admitted)
		}
		if err := create(st, "light", []byte("k")); err != nil {
			t.Errorf("%s: another owner: %v", name, err)
		}
		st.Close()
		if len(s.hub.mu.owners) != 0 {
			t.Errorf("%s: owners are left: %v", name, s.hub.mu.owners)
		}
	}
}
