package server

import (
	"fmt"
	"testing"

	"github.com/musterhq/muster/core/mvcc"
)

func TestALargeDeletionIsCompactedOnlyWhenItsSpaceIsNeeded(t *testing.T) {
	const k = 1 << 10
	for name, c := range map[string]struct {
		quota, capacity int64
		spared          bool
	}{
		"outgrown memory":   {2048 * k, 96 * k, true},
		"most of the quota": {128 * k, 128 * k, true},
		"a full store":      {104 * k, 128 * k, false},
	} {
		store := mvcc.New()
		add := func(prefix string, keys int) {
			for i := range keys {
				tx := store.Begin()
				tx.Put(fmt.Append(nil, prefix, i), make([]byte, 4*k), 0)
				tx.Commit()
			}
		}
		var spared sparedDeletion
		compact := func() int64 {
			v := store.Publish()
			usage := storeUsage{used: store.Bytes(), history: v.HistoryBytes(), quota: c.quota, capacity: c.capacity}
			if target := spared.chooseTarget(v, usage); target > 0 {
				if err := store.Compact(target); err != nil {
					t.Fatalf("%s: %v", name, err)
				}
			}
			return store.CompactRev()
		}

		add("a", 1)
		add("a", 24)
		tx := store.Begin()
		tx.DeleteRange([]byte("a"), []byte("b"), nil)
		deletion, _ := tx.Commit()
		compact()
		if got := compact() < deletion; got != c.spared {
			t.Errorf("%s: spared is %v", name, got)
		}

		add("b", 3)
		if compact() < deletion {
			t.Errorf("%s: the deletion is still kept after the store has grown", name)
		}
	}
}
