package problem

import (
	"testing"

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
