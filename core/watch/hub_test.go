package watch

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
)

// event builds a put event without writing to a store.
func event(t testing.TB, rev int64, key, value string) mvcc.Event {
	t.Helper()
	b, err := proto.Marshal(&mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), CreateRevision: 2, ModRevision: rev, Version: rev - 1})
	if err != nil {
		t.Fatal(err)
	}
	return mvcc.Event{Rev: rev, KV: b}
}

// A client can watch keys that do not exist. Without a limit on the size of watched keys, a few
// thousand watches with 1 MB keys would exhaust memory.
func TestWatchedKeyBytesAreBounded(t *testing.T) {
	h := NewHub(1, nil, Config{MaxWatchers: 4})
	defer h.Close()
	st := h.NewStream()
	watch := func(bytes int) error {
		st.Watch(Request{Key: []byte(strings.Repeat("k", bytes))})
		r, _, err := st.Poll(t.Context())
		return errors.Join(err, r.Err)
	}
	if err := watch(4 * keyBytesPerWatcher); err != nil {
		t.Errorf("a long key alone: %v", err)
	}
	if err := watch(1); !errors.Is(err, ErrTooManyWatchers) {
		t.Errorf("one byte more: %v", err)
	}
	st.Cancel(0)
	if _, _, err := st.Poll(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := watch(1); err != nil {
		t.Errorf("after canceling the watcher with the long key: %v", err)
	}
}

func TestOneEncodingIsSharedByAllWatchers(t *testing.T) {
	s := newStore(t, Config{})
	st := s.hub.NewStream()
	for _, prev := range []bool{false, true, false, true} {
		st.Watch(Request{Key: []byte("k"), PrevKV: prev})
	}
	s.put("k", "1")
	s.put("k", "2")
	got := map[*byte]int{}
	for {
		r, ok, err := st.Poll(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			break
		}
		for _, e := range r.Events {
			got[&e.Wire[0]]++
		}
	}
	counts := map[int]int{}
	for _, n := range got {
		counts[n]++
	}
	// The first put has no previous value, so all four watchers share one encoding. The second put
	// is encoded twice: with and without its previous value.
	if counts[4] != 1 || counts[2] != 2 || len(got) != 3 {
		t.Errorf("encodings by number of watchers: %v, want one for four watchers and two for two each", counts)
	}
}

func TestNextWaitsForAnEventAndEndsWithContextStreamAndHub(t *testing.T) {
	s := newStore(t, Config{})
	results := make(chan string)
	next := func(ctx context.Context, st *Stream) {
		r, err := st.Next(ctx)
		if err != nil {
			results <- err.Error()
		} else {
			results <- show(t, r)
		}
	}
	expect := func(want string) {
		t.Helper()
		if got := <-results; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	st := s.hub.NewStream()
	go next(t.Context(), st)
	st.Watch(Request{Key: []byte("k")})
	expect("id=0 rev=1 created")

	go next(t.Context(), st)
	s.put("k", "1")
	expect("id=0 rev=2\n  2 put k=1")

	ctx, cancel := context.WithCancel(t.Context())
	go next(ctx, st)
	cancel()
	expect("context canceled")

	go next(t.Context(), st)
	st.Close()
	st.Close()
	expect(ErrClosed.Error())

	st = s.hub.NewStream()
	go next(t.Context(), st)
	s.hub.Close()
	expect(ErrClosed.Error())

	go next(t.Context(), s.hub.NewStream())
	expect(ErrClosed.Error())
}

func TestAdmitBlocksClientThatDoesNotRead(t *testing.T) {
	s := newStore(t, Config{})
	st := s.hub.NewStream()
	for range maxControls {
		if err := st.Admit(t.Context()); err != nil {
			t.Fatal(err)
		}
		st.Cancel(-7) // an unknown ID queues no response
		st.Watch(Request{Key: []byte("k")})
	}
	held := make(chan error)
	go func() { held <- st.Admit(t.Context()) }()
	select {
	case err := <-held:
		t.Fatalf("admitted past %d unread answers: %v", maxControls, err)
	default:
	}
	if _, err := st.Next(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-held; err != nil {
		t.Fatalf("not admitted although the queue has one free slot: %v", err)
	}
	st.Watch(Request{Key: []byte("k")})
	ctx, cancel := context.WithCancel(t.Context())
	go func() { held <- st.Admit(ctx) }()
	cancel()
	if err := <-held; !errors.Is(err, context.Canceled) {
		t.Fatalf("held back until canceled: %v", err)
	}
	go func() { held <- st.Admit(t.Context()) }()
	st.Close()
	if err := <-held; !errors.Is(err, ErrClosed) {
		t.Fatalf("held back until closed: %v", err)
	}
}

func TestTicksDoNotPileUpForAClientThatDoesNotRead(t *testing.T) {
	s := newStore(t, Config{})
	st := s.hub.NewStream()
	st.Watch(Request{Key: []byte("k"), Progress: true})
	for range 1000 {
		st.Tick()
	}
	n := 0
	for {
		_, ok, err := st.Poll(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			break
		}
		n++
	}
	if n != 2 {
		t.Errorf("%d responses wait, want created and one progress", n)
	}
}

func TestNotifyRefusesToGoBackOrRepeat(t *testing.T) {
	for name, f := range map[string]func(*Hub){
		"repeated":     func(h *Hub) { h.Notify(5, []mvcc.Event{event(t, 5, "k", "")}) },
		"beyond":       func(h *Hub) { h.Notify(6, []mvcc.Event{event(t, 7, "k", "")}) },
		"back":         func(h *Hub) { h.Notify(4, nil) },
		"reset back":   func(h *Hub) { h.Reset(4) },
		"view too old": func(h *Hub) { s := h.NewStream(); s.Watch(Request{StartRev: 1}); _, _, _ = s.Poll(t.Context()) },
	} {
		t.Run(name, func(t *testing.T) {
			old := mvcc.New().Publish()
			h := NewHub(5, func() *mvcc.View { return old }, Config{})
			defer func() {
				if recover() == nil {
					t.Error("accepted")
				}
			}()
			f(h)
		})
	}
}

func TestWatcherThatDoesNotReadCostsItsBudgetAndNoMore(t *testing.T) {
	const (
		budget = 1 << 20
		value  = 1000
		events = 32 << 10
	)
	// The stream is never read, so the view must never be requested.
	h := NewHub(1, func() *mvcc.View { panic("history was read") }, Config{StreamBudget: budget})
	st := h.NewStream()
	st.Watch(Request{Key: []byte("a"), End: []byte{0}})
	before := heap()
	pad := strings.Repeat("x", value)
	for i := range int64(events) {
		h.Notify(i+2, []mvcc.Event{event(t, i+2, fmt.Sprint("k", i), pad)})
	}
	grown := heap() - before
	t.Logf("%d MiB written, heap grew by %d KiB for a budget of %d KiB", events*value>>20, grown>>10, budget>>10)
	if grown > budget+budget/2 {
		t.Errorf("heap grew by %d bytes for a budget of %d", grown, budget)
	}
	if s := h.Stats(); s.Behind != 1 || s.PendingEvents*value > budget {
		t.Errorf("after the flood: %+v", s)
	}
	runtime.KeepAlive(st)
}

func TestReadingHistoryHoldsNoMoreThanItsShareOfTheBudget(t *testing.T) {
	s := newStore(t, Config{StreamBudget: 64 << 10})
	for i := range 2000 {
		s.put(fmt.Sprint("k", i%10), strings.Repeat("x", 1000))
	}
	st := s.hub.NewStream()
	st.Watch(Request{Key: []byte("k"), End: []byte{0}, StartRev: 2})
	got, most := 0, int64(0)
	for {
		r, ok, err := st.Poll(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			break
		}
		got += len(r.Events)
		most = max(most, s.hub.Stats().PendingEvents+int64(len(r.Events)))
	}
	if got != 2000 || most*1000 > 20<<10 {
		t.Errorf("got %d events of 2000, up to %d at once with a budget of 16 KiB", got, most)
	}
}

func heap() int64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// TestConcurrentStreamsGetEverythingOnce runs a writer, readers of different speeds and short-lived
// watchers concurrently. Small budgets make the watchers repeatedly fall behind and catch up.
func TestConcurrentStreamsGetEverythingOnce(t *testing.T) {
	const readers, revisions = 8, 4000
	s := newStore(t, Config{StreamBudget: 8 << 10})
	var wg sync.WaitGroup
	for i := range readers {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(i), 2))
			st := s.hub.NewStream()
			defer st.Close()
			st.Watch(Request{Key: []byte("k"), End: []byte{0}, StartRev: 2, PrevKV: i%2 == 0})
			seen, extra := int64(1), int64(0)
			for seen < revisions+1 {
				r, err := st.Next(t.Context())
				switch {
				case err != nil:
					t.Errorf("reader %d at %d: %v", i, seen, err)
					return
				case r.WatchID == InvalidID && r.Rev > seen:
					t.Errorf("reader %d: progress %d at %d", i, r.Rev, seen)
					return
				case r.WatchID != 0:
					continue
				}
				for _, e := range r.Events {
					if e.Rev != seen+1 {
						t.Errorf("reader %d got revision %d after %d", i, e.Rev, seen)
						return
					}
					seen = e.Rev
				}
				if i == 0 {
					for range rng.IntN(50) {
						runtime.Gosched()
					}
				}
				switch rng.IntN(8) {
				case 0:
					st.Cancel(max(1, extra))
					extra++
					st.Watch(Request{ID: extra, Key: []byte("k1"), StartRev: max(0, seen-rng.Int64N(20))})
				case 1:
					st.RequestProgress()
				}
			}
		})
	}
	for i := range revisions {
		s.commit(op{key: fmt.Sprint("k", i%7), value: strings.Repeat("v", i%300)})
		if i%(1+i%5) == 0 || i == revisions-1 {
			s.notify()
		}
		if i%500 == 499 {
			s.reset()
		}
	}
	wg.Wait()
	s.notify()
	if st := s.hub.Stats(); st.Watchers != 0 || st.Streams != 0 || st.Behind != 0 || st.PendingEvents != 0 {
		t.Errorf("after all closed: %+v", st)
	}
	t.Logf("%+v", s.hub.Stats())
}

func TestBacklogLastsUntilAllResponsesAreSent(t *testing.T) {
	s := newStore(t, Config{})
	all := interval.Prefix([]byte("a/"))
	reader, other := s.hub.NewStream(), s.hub.NewStream()
	reader.Client = "reader"
	reader.Watch(Request{Key: []byte("a/"), End: []byte("a0")})
	other.Watch(Request{Key: []byte("b")})
	next := func() {
		t.Helper()
		if _, _, err := reader.poll(t.Context(), true); err != nil {
			t.Fatal(err)
		}
	}
	next() // the Created response
	next()
	if debts := s.hub.Backlogs(all); len(debts) != 0 {
		t.Fatalf("backlog although the reader is idle: %v", debts)
	}
	s.put("a/1", "")
	debts := s.hub.Backlogs(all)
	if len(debts) != 1 || debts[0].String() != "reader" {
		t.Fatalf("backlogs: %v, want only the reader's", debts)
	}
	next() // the reader has the event, and may still be sending it
	if debts[0].Paid() {
		t.Fatal("the backlog counts as sent while a response is still being sent")
	}
	s.put("a/2", "")
	next() // asking for another response implies that the previous one has been sent
	if !debts[0].Paid() || len(s.hub.Backlogs(all)) != 1 {
		t.Fatalf("flushed %v, remaining backlogs %v", debts[0].Paid(), s.hub.Backlogs(all))
	}
	reader.Close()
	if debts := s.hub.Backlogs(all); len(debts) != 0 {
		t.Fatalf("backlog after close: %v", debts)
	}
}

func TestWatchersOfAQuietRangeReadNoHistory(t *testing.T) {
	s := newStore(t, Config{})
	readsHistory := func(start int64) bool {
		st := s.hub.NewStream()
		defer st.Close()
		st.Watch(Request{Key: []byte("a/"), End: []byte("a0"), StartRev: start})
		return s.hub.Stats().Behind > 0
	}
	s.put("b", "2")
	s.hub.NewStream().Watch(Request{Key: []byte("a/"), End: []byte("a0"), NoPut: true})
	s.put("b", "3")
	if !readsHistory(2) || readsHistory(3) {
		t.Error("only the revisions since the first watcher are known to be quiet")
	}
	s.put("a/1", "4")
	s.put("b", "5")
	s.put("b", "6")
	if !readsHistory(4) || readsHistory(5) {
		t.Error("only the revisions after the last event are quiet")
	}
	s.compact(t, 6)
	if !readsHistory(5) || readsHistory(6) {
		t.Error("only a compacted revision must be looked up, and refused")
	}
}

func TestOneWatchersReadOfTheHistorySparesTheNext(t *testing.T) {
	s := newStore(t, Config{})
	readsHistory := func(start int64) bool {
		st := s.hub.NewStream()
		st.Watch(Request{Key: []byte("a/"), End: []byte("a0"), StartRev: start, NoPut: true})
		behind := s.hub.Stats().Behind > 0
		pullAll(t, st)
		return behind
	}
	for _, key := range []string{"b", "a/1", "b", "b", "b"} { // revisions 2 to 6
		s.put(key, "")
	}
	for _, step := range []struct {
		start int64
		want  bool
	}{{5, true}, {5, false}, {2, true}, {4, false}, {3, true}} {
		if got := readsHistory(step.start); got != step.want {
			t.Errorf("a watcher from revision %d reads the history: %t, want %t", step.start, got, step.want)
		}
	}
}
