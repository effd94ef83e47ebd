package cachefile

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func records(path string) (j *Journal, got []string, err error) {
	j, err = OpenJournal(path, [32]byte{1}, func(record []byte, _ int64) error {
		got = append(got, string(record))
		return nil
	})
	return j, got, err
}

// journalOf returns the path and the content of a journal with the given records.
func journalOf(t testing.TB, records ...string) (string, []byte) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "journal")
	j := NewJournal(path, [32]byte{1})
	for _, r := range records {
		must.Do(t, j.Append([]byte(r)))
	}
	data, err := os.ReadFile(path)
	must.Do(t, err)
	return path, data
}

func TestTornTailIsDiscardedAndOtherDamageRejected(t *testing.T) {
	t.Parallel()
	all := []string{"one", "two", "six"}
	path, whole := journalOf(t, all...)
	const each = frameSize + 3
	check := func(what string, data []byte, want int) {
		t.Helper()
		must.Do(t, os.WriteFile(path, data, 0o600))
		if _, got, err := records(path); want < 0 && !errors.Is(err, ErrUnusable) || want >= 0 && (err != nil || !slices.Equal(got, all[:want])) {
			t.Errorf("%s: got %q, %v; want %d records", what, got, err, want)
		}
	}
	for i := range whole {
		complete, intact := -1, -1
		if i >= int(journalStart) {
			complete = (i - int(journalStart)) / each
		}
		if complete == len(all)-1 {
			intact = complete
		}
		check(fmt.Sprint("cut off at ", i), whole[:i], complete)
		flipped := slices.Clone(whole)
		flipped[i] ^= 1 << (i % 8)
		check(fmt.Sprint("a wrong bit in byte ", i), flipped, intact)
	}
	check("zeros at the end", append(slices.Clone(whole), make([]byte, 100)...), 3)
	check("garbage at the end", append(slices.Clone(whole), whole...), 3)

	j, _, err := records(path)
	must.Do(t, err)
	must.Do(t, j.Append([]byte("ten")))
	if _, got, err := records(path); err != nil || !slices.Equal(got, append(all, "ten")) {
		t.Errorf("after an append to a torn journal: %q, %v", got, err)
	}
	must.Do(t, os.Truncate(path, journalStart))
	if err := j.Append(nil); !errors.Is(err, ErrJournalChanged) {
		t.Errorf("append to a shortened journal: %v", err)
	}
}

func TestUnwrittenSectorIsTornOnlyIfItMayBeUnsynced(t *testing.T) {
	t.Parallel()
	for _, after := range []int{10, maxUnsynced} {
		path, data := journalOf(t, "one", strings.Repeat("x", 3*sectorSize), strings.Repeat("y", after))
		clear(data[sectorSize : 2*sectorSize])
		must.Do(t, os.WriteFile(path, data, 0o600))
		if _, got, err := records(path); errors.Is(err, ErrUnusable) != (after == maxUnsynced) || len(got) != 1 {
			t.Errorf("with %d bytes after it: %d records, %v", after, len(got), err)
		}
	}
}

func TestCopyFollowsTheModel(t *testing.T) {
	t.Parallel()
	path, head, keys := written(t)
	model := map[string]sdk.KV{keys[0].Key: keys[0], keys[1].Key: keys[1]}
	rnd := rand.New(rand.NewPCG(1, 1))
	for range 150 {
		c, err := Open(path)
		must.Do(t, err)
		head.Revision, head.Time = head.Revision+1, head.Time.Add(time.Second)
		var changes []sdk.Event
		for i := range 10 {
			kv := sdk.KV{Key: fmt.Sprint("/a/", i, strings.Repeat("x", i/8*300)), ModRevision: rnd.Int64N(3)}
			switch rnd.IntN(8) {
			case 0:
				delete(model, kv.Key)
				changes = append(changes, sdk.Event{Type: sdk.Delete, KV: kv})
			case 1:
				kv.Value = fmt.Append(nil, head.Revision)
				fallthrough
			case 2:
				model[kv.Key] = kv
				changes = append(changes, sdk.Event{KV: kv})
			}
		}
		want := slices.SortedFunc(maps.Values(model), func(a, b sdk.KV) int { return strings.Compare(a.Key, b.Key) })
		var overlaid []sdk.KV
		must.Do(t, c.Each(changes, func(kv sdk.KV) error { overlaid = append(overlaid, kv); return nil }))
		must.Do(t, c.Append(head.Revision, head.Time, changes))
		if rnd.IntN(30) == 0 {
			must.Do(t, c.Merge())
		}
		head.Version, head.Keys = version, len(want)
		if gotHead, got, err := Read(path, "/a/"); err != nil || gotHead != head || !reflect.DeepEqual(got, want) || !reflect.DeepEqual(overlaid, want) {
			t.Fatalf("got %+v, %+v, %v, overlaid %+v; want %+v, %+v", gotHead, got, err, overlaid, head, want)
		}
	}
}

func TestBaseKeepsItsOwnAgeAndOutdatesTheJournalWhenReplaced(t *testing.T) {
	t.Parallel()
	path, head, keys := written(t)
	base, err := os.ReadFile(path)
	must.Do(t, err)
	c, err := Open(path)
	must.Do(t, err)
	must.Do(t, c.Append(20, head.Time.Add(time.Hour), []sdk.Event{{Type: sdk.Delete, KV: keys[0]}}))
	if now, _ := os.ReadFile(path); !bytes.Equal(now, base) {
		t.Error("the base, which earlier releases read alone, has changed")
	}
	// An earlier release replaces the base and leaves the journal.
	head.Revision = 10
	_, err = Write(path+".new", head, slices.Values(keys))
	must.Do(t, errors.Join(err, os.Rename(path+".new", path)))
	if got, gotKeys, err := Read(path, "/a/"); err != nil || got.Revision != 10 || len(gotKeys) != 2 {
		t.Errorf("got %+v, %v, %v", got, gotKeys, err)
	}
	if err := c.Merge(); !errors.Is(err, ErrChanged) {
		t.Errorf("merge with the replaced base: %v", err)
	}
}

func TestFileOfLastReleaseOpens(t *testing.T) {
	t.Parallel()
	if head, keys, err := Read("testdata/8d35abb.copy", "/muster/v1/"); err != nil || len(keys) == 0 || len(keys) != head.Keys {
		t.Errorf("got %+v, %v, %v", head, keys, err)
	}
}

func TestKeysAreEncodedAsEarlierReleasesReadThem(t *testing.T) {
	t.Parallel()
	kv := sdk.KV{Key: "k", Value: []byte("v"), CreateRevision: 1, ModRevision: 2, Version: 3, Lease: -4}
	want, err := proto.Marshal(&mvccpb.KeyValue{Key: []byte("k"), Value: []byte("v"), CreateRevision: 1, ModRevision: 2, Version: 3, Lease: -4})
	must.Do(t, err)
	if got := appendFields(appendKey(nil, kv.Key), kv); !bytes.Equal(got, want) {
		t.Errorf("encoded as %x, want %x", got, want)
	}
	if got, ok := decodeKV(want); !ok || !reflect.DeepEqual(got, kv) {
		t.Errorf("decoded as %+v", got)
	}
}

// FuzzJournal uses its input as a whole journal, and as one record with a valid checksum.
func FuzzJournal(f *testing.F) {
	_, data := journalOf(f, "one", "two")
	f.Add(data)
	f.Add(append(make([]byte, batchHead), "\x01\x00a\x01\x03b\x00\x18\x01"...))
	f.Fuzz(func(t *testing.T, data []byte) {
		path, _, _ := written(t)
		c, err := Open(path)
		must.Do(t, err)
		must.Do(t, c.journal.Append(data))
		_, keys, err := ReadAny(path)
		if err != nil && !errors.Is(err, ErrUnusable) || !slices.IsSortedFunc(keys, func(a, b sdk.KV) int { return strings.Compare(a.Key, b.Key) }) {
			t.Errorf("got %v, %v", keys, err)
		}
		must.Do(t, os.WriteFile(path, data, 0o600))
		if j, _, err := records(path); err != nil && !errors.Is(err, ErrUnusable) || err == nil && j.Size() > int64(len(data)) {
			t.Errorf("got %+v, %v", j, err)
		}
	})
}

// BenchmarkDay appends 20 changes a second to a copy of 172,000 instances until the journal has
// been merged once, and reports the bytes that a day would write.
func BenchmarkDay(b *testing.B) {
	const keys, perAppend, appendsPerDay = 172_000, 40, 24 * 3600 / 2
	kv := func(i int) sdk.KV {
		return sdk.KV{Key: fmt.Sprintf("/muster/v1/inst/default/service-%04d/instance-%06d", i/20, i), Value: make([]byte, 500), ModRevision: 1e6, Lease: 1 << 60}
	}
	for b.Loop() {
		c, err := Create(filepath.Join(b.TempDir(), "copy"), "/", func(add func(sdk.KV) error) (head Head, err error) {
			for i := 0; i < keys && err == nil; i++ {
				err = add(kv(i))
			}
			return head, err
		})
		must.Do(b, err)
		appends := 0
		for ; !c.Outgrown(); appends++ {
			var changes []sdk.Event
			for i := range perAppend {
				changes = append(changes, sdk.Event{KV: kv(i*keys/perAppend + rand.IntN(keys/perAppend))})
			}
			must.Do(b, c.Append(1, time.Now(), changes))
		}
		size, start := c.Size(), time.Now()
		must.Do(b, c.Merge())
		b.ReportMetric(time.Since(start).Seconds(), "s/merge")
		b.ReportMetric(float64(size)*appendsPerDay/float64(appends)/1e9, "GB/day")
	}
}
