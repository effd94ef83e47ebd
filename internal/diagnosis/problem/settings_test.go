package problem

import (
	"slices"
	"testing"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/client/rollout"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
)

func TestAReaderIsStuckOnlyAfterAWhile(t *testing.T) {
	type report = configrecord.Report
	stage := func(r report, written, withdrawn int) func(*world) {
		return func(w *world) {
			w.times["k"], w.times[configrecord.OfferKey("k")] = ago(written), ago(withdrawn)
			w.Settings = []rollout.Status{
				{Key: "k", Stored: configrecord.Value{Revision: 5}, Readers: []rollout.Reader{{Report: r}}},
			}
		}
	}
	const stuck = "config_stuck/k"
	run(t, map[string]scenario{
		"hung":           {stage: stage(report{Using: 5, Step: 7}, 9, 3), ids: stuck, has: []string{"not returned"}},
		"hung, then put": {stage: stage(report{Using: 2, Step: 4}, 0, 3), ids: stuck},
		"failed return":  {stage: stage(report{Using: 7, Error: "x"}, 9, 0), ids: stuck},
		"behind":         {stage: stage(report{Using: 2}, 3, 9), ids: stuck, has: []string{"earlier"}},
		"settled":        {stage: stage(report{Using: 5}, 9, 9)},
		"just withdrawn": {stage: stage(report{Using: 7, Step: 8}, 9, 0)},
		"just committed": {stage: stage(report{Using: 3, Step: 4}, 0, 0)},
		"just put":       {stage: stage(report{Using: 2}, 0, 9)},
	})
}

func TestAReaderIsStuckFromTheFirstWriteThatItMissed(t *testing.T) {
	type report = configrecord.Report
	const deleted = -1
	for name, c := range map[string]struct {
		ages    []int // in minutes, of the key's revisions from 2 on
		compact int64
		report  report
		want    Start // zero if the reader is healthy
	}{
		"put again":           {[]int{60, 3, 1, 0}, 0, report{Using: 2}, Start{Since: ago(3)}},
		"recent puts":         {[]int{60, 1, 0}, 0, report{Using: 2}, Start{}},
		"keeping up":          {[]int{60, 9, 3, 0}, 0, report{Using: 4}, Start{}},
		"created again":       {[]int{60, 9, deleted, 0}, 0, report{Using: 2}, Start{}},
		"within its wait":     {[]int{60, 3, 2, 1, 0}, 0, report{Using: 2, Wait: 240}, Start{}},
		"beyond its wait":     {[]int{60, 7, 0}, 0, report{Using: 2, Wait: 240}, Start{Since: ago(7)}},
		"partly compacted":    {[]int{60, 9, 3, 0}, 4, report{Using: 2}, Start{ago(3), true}},
		"just put, compacted": {[]int{60, 0}, 3, report{Using: 2}, Start{}},
		"many puts":           {slices.Repeat([]int{3}, 1100), 0, report{Using: 2}, Start{ago(3), true}},
	} {
		t.Run(name, func(t *testing.T) {
			store, times := mvcc.New(), map[int64]Start{}
			for _, age := range c.ages {
				tx := store.Begin()
				if age == deleted {
					tx.DeleteRange([]byte("k"), nil, nil)
				} else {
					tx.Put([]byte("k"), nil, 0)
				}
				tx.Commit()
				times[store.Rev()] = Start{Since: ago(age)}
			}
			if c.compact != 0 {
				if err := store.Compact(c.compact); err != nil {
					t.Fatal(err)
				}
			}
			at, err := store.Publish().At(store.Rev())
			if err != nil {
				t.Fatal(err)
			}

			state := State{Now: noon, History: StoredHistory{At: at, When: func(rev int64) Start { return times[rev] }}}
			state.Settings = []rollout.Status{{
				Key: "k", Stored: configrecord.Value{Revision: store.Rev()},
				Readers: []rollout.Reader{{Report: c.report}},
			}}
			e := evaluation{State: &state}
			e.checkSettings()

			var got Start
			for _, f := range e.found {
				got = f.Describe().Start
			}
			if got != c.want {
				t.Errorf("stuck since %v, want %v", got, c.want)
			}
		})
	}
}
