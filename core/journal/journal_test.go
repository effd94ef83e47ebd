package journal

import (
	"strconv"
	"testing"
	"time"
)

func TestTheJournalKeepsTheNewestRevisions(t *testing.T) {
	var j Journal
	const last = Capacity + 3*pageSize
	for rev := int64(2); rev <= last; rev++ {
		j.Note(rev, 10*rev, Put, 7, uint64(rev), strconv.AppendInt(nil, rev, 10))
		j.Attribute(rev, 7, uint64(rev), strconv.FormatInt(-rev, 10))
	}
	for rev := int64(-5); rev < last+pageSize; rev += 13 {
		w, ok := j.Lookup(rev)
		if kept := rev >= last-Capacity+pageSize && rev <= last; ok != kept {
			t.Fatalf("revision %d is kept: %t, want %t", rev, ok, kept)
		}
		if ok && (w.User != strconv.FormatInt(rev, 10) || w.Address != "-"+w.User || w.Time.UnixNano() != 10*rev) {
			t.Fatalf("revision %d: %+v", rev, w)
		}
	}
	for at, want := range map[int64]int64{50: 0, 10 * Capacity: Capacity, 10*Capacity - 1: Capacity - 1, 20 * last: last} {
		if got := j.Before(time.Unix(0, at)); got != want {
			t.Errorf("Before(%d) = %d, want %d", at, got, want)
		}
	}
}

func TestNoOpCommandIsNotAttributed(t *testing.T) {
	var j Journal
	j.Note(2, 1, Put, 7, 100, nil)
	j.Attribute(2, 7, 101, "a later command")
	j.Attribute(2, 8, 100, "another member's command")
	if w, _ := j.Lookup(2); w.Address != "" {
		t.Errorf("the write is attributed to %s", w.Address)
	}
}

func TestAbsencesAreExtendedAndBounded(t *testing.T) {
	var j Journal
	for i := range int64(4 * maxAbsences) {
		j.RecordAbsence(Absence{Member: 1, From: time.Unix(i/2, 0), To: time.Unix(i, 0)})
	}
	if all := j.Absences(); len(all) != maxAbsences || all[0].From.Unix() != maxAbsences || all[0].To.Unix() != 2*maxAbsences+1 {
		t.Errorf("%d absences, the first %+v", len(all), all[0])
	}
}

// BenchmarkWrite measures the journal's work for one put.
func BenchmarkWrite(b *testing.B) {
	var j Journal
	user := []byte("ann")
	b.ReportAllocs()
	for rev := int64(2); b.Loop(); rev++ {
		j.Note(rev, rev, Put, 7, uint64(rev), user)
		j.Attribute(rev, 7, uint64(rev), "192.0.2.1:50000")
	}
}
