package mvcc

import (
	"fmt"
	"strconv"
	"testing"
)

// Reading an old version of a frequently written key must follow jump links instead of visiting
// every version. This must hold for any interleaving with other keys, after a reload, and after a
// partial compaction.
func TestOldRevisionOfBusyKeyTakesFewSteps(t *testing.T) {
	const writes, most = 40_000, 1000
	for name, busy := range map[string]func(i int) bool{
		"alone":                 func(int) bool { return true },
		"each second write":     func(i int) bool { return i%2 == 0 },
		"each eighth write":     func(i int) bool { return i%8 == 0 },
		"others before and now": func(i int) bool { return i == 0 || i > writes/2 },
	} {
		s := New()
		var at []int64 // the value of the busy key at each revision
		last := int64(-1)
		at = append(at, last, last)
		for i := range writes {
			key := "other"
			if busy(i) {
				key, last = "busy", int64(i)
			}
			tx := s.Begin()
			tx.Put([]byte(key), strconv.AppendInt(nil, int64(i), 10), 0)
			tx.Commit()
			at = append(at, last)
		}
		if err := s.Compact(writes / 4); err != nil {
			t.Fatal(err)
		}
		for s.CompactStep(writes / 8) { // in small steps
			if s.physical.state == merging {
				break
			}
		}
		load := NewLoader()
		s.Publish().Dump(func(main, sub int64, tombstone bool, r Record) bool {
			if err := load.Add(main, sub, tombstone, r); err != nil {
				t.Fatal(err)
			}
			return true
		})
		loaded, err := load.Finish(s.Rev(), s.CompactRev())
		if err != nil {
			t.Fatal(err)
		}
		for from, v := range map[string]*View{"written": s.Publish(), "loaded": loaded.Publish()} {
			for rev := int64(writes / 4); rev <= writes; rev += 997 {
				ref, _ := lookup(v.h, v.root, []byte("busy"))
				steps := 0
				e, _ := v.h.find(ref)
				for ; e.main() > rev; steps++ {
					e, _ = v.h.find(v.h.stepBack(e, rev))
				}
				if got, want := string(e.record().Value()), fmt.Sprint(at[rev]); got != want || steps > most {
					t.Fatalf("%s, %s: at revision %d it is %s after %d steps; want %s after at most %d", name, from, rev, got, steps, want, most)
				}
			}
		}
	}
}
