package archive

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/historyid"
)

var (
	epoch   = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	history = historyid.ID{Lineage: 0xa, History: 0xb}
	first   = TimelineName(epoch, history, 0xc)
)

func entries(from, to uint64) (list []Entry) {
	for i := from; i <= to; i++ {
		list = append(list, Entry{Index: i, Term: 2, Data: fmt.Append(nil, "entry ", i)})
	}
	return list
}

// names holds an example of each kind of name. They are the released format.
var names = map[string]any{
	"20260301T120000Z-000000000000000a-000000000000000b-0000000c/base/00000000000000000007-5-20260301T120000.000000001Z.db.gz.age": Base{
		Timeline: first, Position: Position{7, 5, epoch.UnixNano() + 1}, Encrypted: true,
	},
	"20260301T120000Z-000000000000000a-000000000000000b-0000000c/log/00000000000000000008-00000000000000000010-6-20260301T120000.000000000Z-ff0000000000000000000001.gz": Segment{
		Timeline: first, First: 8, Last: 10, Revision: 6, Time: epoch.UnixNano(), Digest: Digest{0: 0xff, 11: 1},
	},
	"20260301T120000Z-000000000000000a-000000000000000b-0000000c/pruned/00000000000000000000-00000000000000000006": Pruned{first, 0, 6},
	"verified/20260301T120000Z-000000000000000a-000000000000000b-0000000c-00000000000000000007-00000000000000000010-20260301T120000.000000000Z.ok": Verification{
		Timeline: first, BaseIndex: 7, LastIndex: 10, Time: epoch, OK: true,
	},
}

func TestNamesKeepTheirFormat(t *testing.T) {
	for name, want := range names {
		if got := parseObject(Object{Name: name}); got != want {
			t.Errorf("%s is %+v, want %+v", name, got, want)
		}
		for _, other := range []string{name + ".tmp", "copy/" + name, name[:len(name)-1]} {
			if ValidName(other) {
				t.Errorf("%s is accepted", other)
			}
		}
	}
}

func TestSegmentsKeepTheirFormat(t *testing.T) {
	list := []Entry{{Index: 300, Term: 2}, {Index: 301, Term: 3, Type: 2, Data: []byte("hi"), Check: []byte("sum")}}
	const want = "muster-log\n\x01\xac\x02\x02" + "\x02\x00\x00" + "\x03\x02\x02hi" + "\x03sum"
	if got, err := EncodeSegment(list); string(got) != want {
		t.Errorf("encoded %q, %v; want %q", got, err, want)
	}
	if got, err := DecodeSegment([]byte(want)); !reflect.DeepEqual(got, list) {
		t.Errorf("decoded %v, %v; want %v", got, err, list)
	}
	for n := range len(want) {
		if _, err := DecodeSegment([]byte(want[:n])); !errors.Is(err, ErrDamaged) {
			t.Errorf("the first %d bytes: %v", n, err)
		}
	}
	for text, wantErr := range map[string]error{
		want + "x":                                 ErrDamaged,
		"muster-log\n\x02":                         ErrVersion,
		"muster-log\n\x01\x01\xff\xff\xff\x01x":    ErrDamaged, // claims millions of entries
		"muster-log\n\x01\x01\x01\x02\x00\x00\x00": ErrDamaged, // ends with an empty entry
	} {
		if _, err := DecodeSegment([]byte(text)); !errors.Is(err, wantErr) {
			t.Errorf("%q: %v, want %v", text, err, wantErr)
		}
	}
}

func TestInvalidSegmentsAreNotEncoded(t *testing.T) {
	for _, list := range [][]Entry{nil, entries(0, 1), append(entries(1, 2), entries(4, 4)...), append(entries(1, 2), Entry{Index: 3})} {
		if _, err := EncodeSegment(list); err == nil {
			t.Errorf("%v was encoded", list)
		}
	}
}

func segmentOf(list []Entry) Segment {
	last := list[len(list)-1].Anchor()
	return Segment{Timeline: first, First: list[0].Index, Last: last.Index, Digest: last.Digest}
}

func TestOverlappingSegmentsMustAgree(t *testing.T) {
	join := func(segments ...[]Entry) (all []Entry, _ error) {
		j := NewJoiner(2)
		for _, list := range segments {
			fresh, err := j.Add(segmentOf(list), list)
			if err != nil {
				return nil, err
			}
			all = append(all, fresh...)
		}
		return all, nil
	}
	if got, err := join(entries(1, 4), entries(2, 9), entries(3, 5), entries(8, 10), entries(11, 11)); !reflect.DeepEqual(got, entries(3, 11)) {
		t.Errorf("joined %v, %v", got, err)
	}
	other := entries(8, 10)
	other[1].Data = []byte("other")
	// The short segment in between must not make the joiner forget the long one.
	if _, err := join(entries(2, 9), entries(3, 5), other); !errors.Is(err, ErrConflict) {
		t.Errorf("different entries: %v", err)
	}
	if _, err := join(entries(1, 4), entries(7, 8)); !errors.Is(err, Missing{Timeline: first, First: 5, Last: 6}) {
		t.Errorf("a hole: %v", err)
	}
}

func FuzzSegment(f *testing.F) {
	seed, _ := EncodeSegment(append([]Entry{{Index: 6, Term: 1}}, entries(7, 9)...))
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		list, err := DecodeSegment(b)
		if err != nil {
			if !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrVersion) {
				t.Fatal(err)
			}
			return
		}
		encoded, err := EncodeSegment(list)
		if err != nil {
			t.Fatal(err)
		}
		if again, err := DecodeSegment(encoded); !reflect.DeepEqual(again, list) {
			t.Fatalf("%v became %v, %v", list, again, err)
		}
	})
}

// FuzzListing checks that no listing, one name to a line, breaks the catalog.
func FuzzListing(f *testing.F) {
	var seed []string
	for name := range names {
		seed = append(seed, name+"\n")
	}
	slices.Sort(seed)
	f.Add(fmt.Append(nil, seed[0], seed[1], seed[2], seed[3]))
	f.Fuzz(func(t *testing.T, b []byte) {
		var objects []Object
		for name := range bytes.SplitSeq(b, []byte("\n")) {
			objects = append(objects, Object{Name: string(name)})
		}
		c := NewCatalog(objects)
		c.Gaps()
		for _, at := range moments(c) {
			if p, err := c.Plan(at, ""); err == nil && !slices.Contains(objects, Object{Name: p.Base.Name()}) {
				t.Fatalf("the plan for %v reads %s, which is not listed", at, p.Base.Name())
			}
		}
		for _, o := range c.Prune(first, epoch.Add(time.Hour)).Delete {
			if !ValidName(o.Name) {
				t.Fatalf("the unknown object %q is deleted", o.Name)
			}
		}
	})
}
