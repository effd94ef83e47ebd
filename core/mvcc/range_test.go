package mvcc

import (
	"bytes"
	"fmt"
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
