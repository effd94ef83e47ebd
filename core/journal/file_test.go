package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"slices"
	"testing"
)

func noteRange(j *Journal, first, last int64) {
	for rev := first; rev <= last; rev++ {
		j.Note(rev, rev*second/8, How(rev%7), uint64(-rev%3), uint64(rev), []byte([]string{"", "ann", "bob"}[rev%3]))
		if rev%2 == 0 {
			j.Attribute(rev, uint64(-rev%3), uint64(rev), fmt.Sprint("192.0.2.1:", rev%100))
		}
	}
}

func saved(tb testing.TB, j *Journal, s State) []byte {
	var b bytes.Buffer
	if err := j.Save(&b, s); err != nil {
		tb.Fatal(err)
	}
	return b.Bytes()
}

func TestLoadAndReplayRebuildTheJournal(t *testing.T) {
	t.Parallel()
	const last = Capacity + pageSize + 100
	var j, loaded Journal
	j.Begin(1, 1)
	noteRange(&j, 2, last)
	state := State{Index: 9, Rev: last - 30}
	if err := loaded.Load(saved(t, &j, state), state); err != nil {
		t.Fatal(err)
	}
	if w, ok := loaded.Lookup(state.Rev + 1); ok {
		t.Fatalf("the file has a write after its checkpoint: %+v", w)
	}
	loaded.SkipTo(state.Rev, last*second)
	noteRange(&loaded, state.Rev+1, last)
	for rev := range int64(last + 2) {
		want, _ := j.Lookup(rev)
		if got, _ := loaded.Lookup(rev); got != want {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	}
	if !slices.Equal(loaded.spans, j.spans) || loaded.origin != 1 {
		t.Errorf("the time index differs: %d spans from %d, want %d from 1", len(loaded.spans), loaded.origin, len(j.spans))
	}
}

var smallState = State{Index: 20, Term: 2, Rev: 12, MaxTime: 2 * second, Hash: 77}

func smallFile(tb testing.TB) []byte {
	var j Journal
	j.Begin(1, 1)
	noteRange(&j, 2, smallState.Rev)
	j.RecordAbsence(Absence{Member: 3, From: at(5), To: at(6)})
	return saved(tb, &j, smallState)
}

func TestVersion1StaysReadable(t *testing.T) {
	data, err := os.ReadFile("testdata/v1.journal")
	var j Journal
	if err := errors.Join(err, j.Load(data, smallState)); err != nil {
		t.Fatal(err)
	}
	if w, _ := j.Lookup(10); w.User != "ann" || w.Address != "192.0.2.1:10" || w.How != Txn || len(j.Absences()) != 1 || j.Locate(at(second), farFuture).Rev != 8 {
		t.Errorf("revision 10 is %+v, and the absences are %v", w, j.Absences())
	}
}

func TestLoadRefusesDamageAndOtherStates(t *testing.T) {
	data := smallFile(t)
	var j Journal
	for i := range data {
		flipped := bytes.Clone(data)
		flipped[i] ^= 0x10
		if j.Load(flipped, smallState) == nil || j.Load(data[:i], smallState) == nil {
			t.Fatalf("a file that is damaged or cut at byte %d was loaded", i)
		}
	}
	for i, change := range []func(*State){
		func(s *State) { s.History.History++ }, func(s *State) { s.History.Lineage++ }, func(s *State) { s.Index++ }, func(s *State) { s.Term++ },
		func(s *State) { s.Rev++ }, func(s *State) { s.MaxTime++ }, func(s *State) { s.Hash++ },
	} {
		other := smallState
		change(&other)
		if err := j.Load(data, other); !errors.Is(err, ErrOtherState) {
			t.Errorf("change %d: got %v", i, err)
		}
	}
	data[len(magic)]++
	if err := j.Load(data, smallState); !errors.Is(err, ErrVersion) {
		t.Errorf("a later version: got %v", err)
	}
	if _, ok := j.Lookup(5); ok {
		t.Error("a refused file changed the journal")
	}
}

func FuzzLoad(f *testing.F) {
	data := smallFile(f)
	f.Add(data[:len(data)-crc32.Size])
	f.Fuzz(func(t *testing.T, body []byte) {
		var j, again Journal
		if j.Load(binary.LittleEndian.AppendUint32(bytes.Clone(body), crc32.Checksum(body, castagnoli)), smallState) != nil {
			return
		}
		j.Reach(2)
		if p := j.Locate(at(second), farFuture); p.Rev > smallState.Rev {
			t.Fatalf("located %+v after the checkpoint", p)
		}
		if err := again.Load(saved(t, &j, smallState), smallState); err != nil {
			t.Fatal(err)
		}
		for rev := range smallState.Rev + 2 {
			want, _ := j.Lookup(rev)
			if got, _ := again.Lookup(rev); got != want {
				t.Fatalf("got %+v, want %+v", got, want)
			}
		}
		noteRange(&j, smallState.Rev+1, smallState.Rev+2)
	})
}

// BenchmarkFull measures the work on a full journal whose time index is full too.
func BenchmarkFull(b *testing.B) {
	var j Journal
	state := State{Rev: 80 * maxSpans}
	noteRange(&j, 2, state.Rev)
	data := saved(b, &j, state)
	for name, work := range map[string]func(){
		"save":   func() { _ = j.Save(io.Discard, state) },
		"load":   func() { _ = new(Journal).Load(data, state) },
		"locate": func() { j.Locate(farFuture, farFuture) },
	} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				work()
			}
			b.ReportMetric(float64(len(data)), "file-bytes")
		})
	}
}
