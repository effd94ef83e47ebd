package mvcc

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"
)

// Every waiter of a lock makes such a read, so it must not copy and sort the queue.
func TestSortedReadOfOneKeyDoesNotCopyTheRange(t *testing.T) {
	s := New()
	for i := range 1000 {
		tx := s.Begin()
		tx.Put(fmt.Appendf(nil, "k%d", i*7%600), fmt.Append(nil, i%5), 0)
		tx.Put(fmt.Appendf(nil, "k%d", (i*7+1)%600), nil, 0) // revisions have ties too
		tx.Commit()
	}
	v := s.Publish()
	for by := SortKey; by <= SortValue; by++ {
		for order := OrderNone; order <= OrderDescend; order++ {
			o := RangeOptions{Key: []byte("k"), End: []byte("l"), MaxCreate: 400, SortBy: by, Order: order}
			all, err := v.Range(o)
			if err != nil {
				t.Fatal(err)
			}
			o.Limit = 1
			var one RangeResult
			allocs := testing.AllocsPerRun(10, func() { one, err = v.Range(o) })
			if err != nil || len(one.KVs) != 1 || !bytes.Equal(one.KVs[0], all.KVs[0]) || !one.More {
				t.Errorf("target %d, order %d: got %+v, %v; want %q and more", by, order, one, err, all.KVs[0].Key())
			}
			if allocs > 3 {
				t.Errorf("target %d, order %d: got %v allocations; want at most 3", by, order, allocs)
			}
		}
	}
}

// Each turn with a lock leaves a tombstone, which later turns must not pay for.
func TestSortedReadSkipsDeletedKeys(t *testing.T) {
	s := New()
	for i := range 3000 {
		key := fmt.Appendf(nil, "k%04d", i)
		tx := s.Begin()
		tx.Put(key, nil, 0)
		tx.Commit()
		if i%500 != 7 {
			tx = s.Begin()
			tx.DeleteRange(key, nil, nil)
			tx.Commit()
		}
	}
	o := RangeOptions{Key: []byte("k0100"), End: []byte("k2500"), SortBy: SortCreate, Order: OrderDescend, Limit: 1}
	r, err := s.Publish().Range(o)
	if err != nil || r.Seen != 4 || len(r.KVs) != 1 || string(r.KVs[0].Key()) != "k2007" {
		t.Errorf("got %+v, %v; want k2007 after examining 4 keys", r, err)
	}
}

func TestTheOldestAndNewestKeyAreThoseOfAFullSort(t *testing.T) {
	s, rng := New(), rand.New(rand.NewPCG(1, 2))
	key := func() []byte { return fmt.Appendf(nil, "k%04d", rng.IntN(10000)) }
	var views []*View
	for round := range 60 {
		tx := s.Begin()
		for range 300 {
			tx.Put(key(), nil, 0)
		}
		tx.Commit()
		tx = s.Begin()
		from := key()
		tx.DeleteRange(from, append(from[:3:3], 0xff), nil)
		tx.Commit()
		if round%7 == 6 {
			if err := s.Compact(s.Publish().Rev()); err != nil {
				t.Fatal(err)
			}
			for s.CompactStep(1000) {
			}
		}
		views = append(views, s.Publish())

		for i := range 8 {
			v := views[max(0, round-i/2)] // views share nodes
			o := RangeOptions{Key: key(), End: key(), SortBy: SortCreate}
			if i%2 == 1 {
				o.SortBy, o.Order = SortMod, OrderDescend
			}
			want, _ := v.Range(o)
			want.KVs, want.More = want.KVs[:min(1, want.Count)], want.Count > 1
			o.Limit = 1
			if got, err := v.Range(o); err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("round %d, %+v: got %+v, %v; want %+v", round, o, got, err, want)
			}
		}
	}
}
