package history

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/files/vfs"
)

func open(tb testing.TB, fs vfs.FS, dir string, start Start) *Log {
	l := New(DefaultRetention, slog.New(slog.DiscardHandler))
	l.Open(fs, dir, start)
	tb.Cleanup(l.Close)
	return l
}

func everything() Query { return Query{Kinds: Kinds, Root: true, Limit: 100} }

// apply records a command whose action is its index.
func apply(l *Log, index uint64) {
	at := time.Unix(1000+int64(index), 0)
	e := Event{Time: at, ID: fmt.Sprint(index), Kind: Access, Action: fmt.Sprint(index)}
	l.AddCommand(Position{Index: index, Time: at.UnixNano()}, index, []Event{e})
}

// expect compares the merged actions, followed by the causes of the gaps, with want.
func expect(t *testing.T, q Query, want string, logs ...*Log) []Event {
	t.Helper()
	var parts []Part
	for _, l := range logs {
		parts = append(parts, l.Read(q, nil))
	}
	page, _ := Merge(q, parts)

	var words []string
	for _, e := range page {
		words = append(words, e.Action)
	}
	for _, p := range parts {
		for _, g := range p.Gaps {
			words = append(words, string(g.Cause))
		}
	}
	if got := strings.Join(words, " "); got != want {
		t.Fatalf("got %q, want %q", got, want)
	}
	return page
}

func TestReplayedCommandsAreRecordedOnce(t *testing.T) {
	fs := vfs.NewMem()
	l := open(t, fs, "/h", Bootstrap)
	apply(l, 1)
	l.Attribute(1, "10.0.0.5:1")
	l.Close()

	l = open(t, fs, "/h", Restart)
	apply(l, 1)
	apply(l, 2)
	if page := expect(t, everything(), "2 1", l); page[1].From != "10.0.0.5:1" {
		t.Errorf("the replay lost the address: %+v", page[1])
	}
}

// A command's caller supplies its address only after the command has been applied.
func TestAnAddressIsKeptWheneverTheEventIsWritten(t *testing.T) {
	for _, when := range []string{"before", "during", "after"} {
		var l *Log
		attribute := func(now string) {
			if l != nil && now == when {
				l.Attribute(1, "10.0.0.5:1")
			}
		}
		fs := vfs.NewFault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpSync {
				attribute("during")
			}
			return nil
		})
		l = open(t, fs, "/h", Bootstrap)
		apply(l, 1)
		attribute("before")
		l.flush()
		attribute("after")
		l.Close()

		if page := expect(t, everything(), "1", open(t, fs, "/h", Restart)); page[0].From != "10.0.0.5:1" {
			t.Errorf("an address that arrived %s the write was lost: %+v", when, page[0])
		}
	}
}

func TestACommandWithoutACallerIsForgotten(t *testing.T) {
	l := open(t, vfs.NewMem(), "/h", Bootstrap)
	apply(l, 1)
	l.flush()
	l.flush()
	l.Attribute(1, "10.0.0.5:1")
	if page := expect(t, everything(), "1", l); page[0].From != "" || l.unattributed.Load() {
		t.Errorf("the command still waited for an address: %+v", page[0])
	}
}

func TestMembersFillAndNameEachOthersGaps(t *testing.T) {
	a, b := open(t, vfs.NewMem(), "/h", Bootstrap), open(t, vfs.NewMem(), "/h", Restart)
	apply(a, 1)
	a.SkipTo(2, time.Unix(1002, 0).UnixNano())
	apply(a, 3)
	apply(b, 2)
	apply(b, 3)

	q := everything()
	q.Limit = 2
	page := expect(t, q, "3 2 skipped began", a, b)
	q.Before = page[1].Place()
	expect(t, q, "1 skipped began", a, b)
}

func TestEventsWaitForAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var full atomic.Bool
		disk := vfs.NewMem()
		l := open(t, vfs.NewFault(disk, func(vfs.Op) error {
			if full.Load() {
				return syscall.ENOSPC
			}
			return nil
		}), "/h", Bootstrap)
		full.Store(true)
		for range maxQueued + 1 {
			l.Record(Event{Kind: Refusal})
		}
		l.Record(Event{Kind: Access, Action: "grant", User: "ann"})
		<-time.After(2 * flushDelay)
		if !vfs.IsFull(l.Err()) {
			t.Errorf("got the error %v, want that of the disk", l.Err())
		}

		full.Store(false)
		<-time.After(2 * flushDelay)
		q := everything()
		q.User = "ann"
		expect(t, q, "grant dropped", open(t, disk, "/h", Restart))
	})
}

func TestRefusalsDisplaceOnlyRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, vfs.OS(), t.TempDir(), Bootstrap)
		l.Record(Event{Kind: Access, Action: "grant", User: "ann"})
		for range seriesSize/fileSize + 2 {
			for range fileSize / maxText {
				l.Record(Event{Kind: Refusal, Detail: strings.Repeat("x", 2*maxText)})
			}
			<-time.After(2 * flushDelay)
		}
		q := everything()
		q.User = "ann"
		expect(t, q, "grant trimmed", l)

		<-time.After(DefaultRetention + 2*fileSpan)
		l.Expire()
		expect(t, q, "trimmed trimmed", l)
	})
}

func TestRepetitionsAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, peer := open(t, vfs.NewMem(), "/h", Bootstrap), open(t, vfs.NewMem(), "/h", Bootstrap)
		for port := range 50 {
			l.Tally(Event{Kind: Refusal, Action: "refused", From: fmt.Sprint("10.0.0.5:", port)})
		}
		<-time.After(2 * tallyTime)
		shared, _ := l.Outbox(0, 10)
		peer.Add(shared...)
		if page := expect(t, everything(), "refused", peer); page[0].Count != 50 {
			t.Errorf("got %+v, want a count of 50", page[0])
		}
	})
}

func TestDamageCostsOnlyItsLine(t *testing.T) {
	for tail, want := range map[string]string{`{"time":"19`: "2 1", "\x00\x00\n": "2 1 damaged"} {
		dir := t.TempDir()
		l := open(t, vfs.OS(), dir, Bootstrap)
		apply(l, 1)
		l.Close()
		files, _ := filepath.Glob(filepath.Join(dir, "access-*"))
		data, err := os.ReadFile(files[0])
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(files[0], append(data, tail...), 0o600); err != nil {
			t.Fatal(err)
		}

		l = open(t, vfs.OS(), dir, Restart)
		apply(l, 2)
		l.flush()
		expect(t, everything(), want, l)
	}
}

func TestReaderSeesOnlyEventsOfReadableKeys(t *testing.T) {
	l := open(t, vfs.NewMem(), "/h", Bootstrap)
	l.Record(Event{Kind: Change, Action: "own", Key: []byte("/m/a"), Hosts: []string{"h1"}, Services: []string{"pay"}})
	l.Record(Event{Kind: Change, Action: "foreign", Key: []byte("/m/b")})
	l.Record(Event{Kind: Incident, Action: "incident", Key: []byte("/m/")})
	l.Record(Event{Kind: Access, Action: "grant"})
	q := Query{Kinds: Kinds, Limit: 10, Readable: [][2][]byte{{[]byte("/m/"), []byte("/m/b")}}}
	expect(t, q, "own", l)
	l.flush()
	expect(t, q, "own", l)

	q.Service = "pay"
	expect(t, q, "own", l)
	q.HidePlacement = true
	expect(t, q, "", l)
}

func TestViewsOfAnIncidentAreJoined(t *testing.T) {
	view := func(from, to int64, state State) Event {
		e := Event{ID: "down", Kind: Incident, State: state, Count: 1, Seconds: to - from}
		e.Time, e.Until = time.Unix(from, 0), time.Unix(to, 0)
		return e
	}
	page, _ := Merge(everything(), []Part{
		{Incidents: []Event{view(10, 20, Interrupted), view(100, 110, Ended), view(900, 910, Ongoing)}},
		{Incidents: []Event{view(12, 62, Ended)}},
	})
	var got []string
	for _, e := range page {
		got = append(got, fmt.Sprintf("%d %s %d %d", e.Time.Unix(), e.State, e.Count, e.Seconds))
	}
	if want := []string{"900 ongoing 1 10", "10 ended 2 60"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// BenchmarkDayAmongAMillionEvents reads the oldest of 30 days, so it cannot skip a file.
func BenchmarkDayAmongAMillionEvents(b *testing.B) {
	const n = 1_000_000
	l := open(b, vfs.OS(), b.TempDir(), Bootstrap)
	first := time.Now().Add(-DefaultRetention)
	for i := range n {
		l.Add(Event{
			Time: first.Add(DefaultRetention / n * time.Duration(i)), ID: fmt.Sprint(i), Kind: Kinds[i%len(Kinds)],
			Action: "user grant-role", Detail: "alice support", User: fmt.Sprint("client:", i%100),
			From: "10.0.0.50:41234",
		})
		if i%maxQueued == 0 {
			l.flush()
		}
	}

	q := everything()
	q.Since, q.Until, q.Limit = first, first.Add(24*time.Hour), 1000
	for b.Loop() {
		if page, _ := Merge(q, []Part{l.Read(q, nil)}); len(page) != q.Limit {
			b.Fatalf("got %d events", len(page))
		}
	}
}

func TestOnlyTheLastIntactRecordOfAnIncidentIsDecoded(t *testing.T) {
	const records = 100
	const line = `{"time":"2026-01-01T00:00:0%dZ","id":%q,"kind":"incident","action":"down","seconds":%d}` + "\n"
	var data []byte
	for seconds := 1; seconds <= records; seconds++ {
		data = fmt.Appendf(data, line, 0, "web", seconds)
		data = fmt.Appendf(data, line, 0, "web2", seconds)
		data = fmt.Appendf(data, line, 1, "web", seconds)
	}
	data[len(data)-2] = '?'

	s := newSearch(everything(), maxIncidents)
	if s.scanLines(Incident, data) {
		t.Error("the damage is not reported")
	}
	var got []int64
	for _, e := range s.found {
		got = append(got, e.Seconds)
	}
	if want := []int64{records, records, records - 1}; !slices.Equal(got, want) {
		t.Errorf("got the lengths %v, want %v", got, want)
	}
}
