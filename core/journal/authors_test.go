package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"strings"
	"testing"
)

// liveKeys is a [Store] that holds, for each revision, its live key or "".
type liveKeys []string

func (s liveKeys) Rev() int64 { return int64(len(s) - 1) }

func (s liveKeys) Live(first, last int64) iter.Seq2[int64, []byte] {
	return func(yield func(int64, []byte) bool) {
		for rev := first; rev <= min(last, s.Rev()); rev++ {
			if s[rev] != "" && !yield(rev, []byte(s[rev])) {
				return
			}
		}
	}
}

func tableSize(j *Journal) (size int) {
	for _, w := range j.authors.writes {
		size += w.size()
	}
	return size
}

func TestFullTableDropsOnlyFromTheLargestFolder(t *testing.T) {
	t.Parallel()
	const settings, flood, limit = 30, 3000, 20_000
	for _, c := range []struct{ setting, flood string }{
		{"cfg/%d", "jobs/%d"},
		{"%d", "jobs/%d"},
		{"cfg/%d", "%d"},
		{"/app/cfg/%d", "/app/jobs/%d"},
		{"/app/%d", "/app/jobs/%d"},
		{"/app/cfg/%d", "/app/%d"},
		{"/app/cfg/%d", "/app/%d/profile"},
		{"cfg/%d/limit", "users/%d/profile"},
		{"cfg/%d", strings.Repeat("/", 1000) + "%d"},
	} {
		store := liveKeys{""}
		for i := range settings {
			store = append(store, fmt.Sprintf(c.setting, i))
		}
		for i := range flood {
			store = append(store, fmt.Sprintf(c.flood, i))
		}
		var j Journal
		noteRange(&j, 1, store.Rev())
		j.Retain(store, limit, nil)

		kept := j.authors.writes
		if size := tableSize(&j); size > limit || size < limit-200 {
			t.Errorf("%.40v: the table takes %d bytes, want nearly %d", c, size, limit)
		} else if kept[settings-1].Rev != settings || kept[len(kept)-1].Rev != store.Rev() {
			t.Errorf("%.40v: the table lacks a setting or the newest key", c)
		}
	}
}

func TestTableForgetsAKeyThatHasChanged(t *testing.T) {
	t.Parallel()
	var j Journal
	noteRange(&j, 1, 2)
	j.Retain(liveKeys{"", "a", "b"}, 1<<20, nil)
	noteRange(&j, 3, 3)
	j.Retain(liveKeys{"", "", "b", "a"}, 1<<20, nil)
	if w := j.authors.writes; len(w) != 2 || w[0].Rev != 2 || w[1].Rev != 3 {
		t.Errorf("got %+v, want the revisions 2 and 3", w)
	}
}

func smallAuthors(tb testing.TB) (*Journal, []byte) {
	var j Journal
	noteRange(&j, 1, smallState.Rev+2)
	j.Retain(liveKeys(strings.Split(strings.Repeat(" k", int(smallState.Rev+2)), " ")), 1<<20, nil)
	j.NoteMissed(3)

	var b bytes.Buffer
	if err := j.SaveAuthors(&b, smallState); err != nil {
		tb.Fatal(err)
	}
	return &j, b.Bytes()
}

func TestSavedAuthorsLoadOnlyIntactAndWithTheirState(t *testing.T) {
	t.Parallel()
	j, data := smallAuthors(t)
	var loaded Journal
	other := smallState
	other.Hash++
	if err := loaded.LoadAuthors(data, other); !errors.Is(err, ErrOtherState) {
		t.Errorf("another state: got %v", err)
	}
	for i := range data {
		damaged := bytes.Clone(data)
		damaged[i]++
		if loaded.LoadAuthors(damaged, smallState) == nil || loaded.LoadAuthors(data[:i], smallState) == nil {
			t.Fatalf("damage at byte %d went unnoticed", i)
		}
	}

	if err := loaded.LoadAuthors(data, smallState); err != nil || loaded.Missed() != 3 {
		t.Fatalf("got %v, and the missed revision %d", err, loaded.Missed())
	}
	for rev := int64(1); rev <= smallState.Rev+2; rev++ {
		want, _ := j.Lookup(rev)
		if got, ok := loaded.Lookup(rev); ok != (rev <= smallState.Rev) || (ok && got != want) {
			t.Errorf("got %+v, %t for %+v", got, ok, want)
		}
	}
}

func FuzzLoadAuthors(f *testing.F) {
	_, data := smallAuthors(f)
	f.Add(data[:len(data)-crc32.Size])
	f.Fuzz(func(_ *testing.T, data []byte) {
		data = binary.LittleEndian.AppendUint32(bytes.Clone(data), crc32.Checksum(data, castagnoli))
		_ = new(Journal).LoadAuthors(data, smallState)
	})
}

func TestAFloodSparesSmallQuietFolders(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ settings, flood string }{
		{"/app/db/url", "/app/job-%d"},
		{"/t/db/host /t/db/port", "/t/s%d/a /t/s%[1]d/b"},
		{"/t/config/1 /t/config/2 /t/config/3 /t/config/4 /t/config/5", "/t/s%d/a /t/s%[1]d/b"},
	} {
		store := append(liveKeys{""}, strings.Fields(c.settings)...)
		settings := store.Rev()
		for i := range 3000 {
			store = append(store, strings.Fields(fmt.Sprintf(c.flood, i))...)
		}
		var j Journal
		noteRange(&j, 1, store.Rev())
		j.Retain(store, 20_000, nil)

		if j.authors.writes[settings-1].Rev != settings {
			t.Errorf("%v: the table lacks a setting", c)
		}
	}
}
