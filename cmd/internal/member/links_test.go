package member

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/internal/registry/linkstate"
)

func TestLinkMetricsCountProblems(t *testing.T) {
	now := time.Now()
	m := newLinkMetrics(t.Context(), nil, nil)
	for want, cursor := range map[string]linkstate.Cursor{
		"0 0 0 0": {Heard: now.Add(time.Hour)},
		"2 0 0 0": {Heard: now.Add(-time.Hour), Error: "cut"},
		"2 5 0 0": {Heard: now.Add(time.Hour), Skipped: 5, SkipReasons: []string{"too big"}},
		"1 0 1 0": {Heard: now.Add(time.Hour), Replaced: now},
		"1 0 0 7": {Heard: now.Add(time.Hour), Held: linkstate.Held{Count: 7}},
	} {
		m.read = func() []linkstate.Copy { return []linkstate.Copy{{DC: "eu", Cursor: cursor}} }
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(m)
		families, err := registry.Gather()
		if err != nil {
			t.Fatal(err)
		}
		values := map[string]float64{}
		for _, f := range families {
			values[f.GetName()] = f.GetMetric()[0].GetGauge().GetValue()
		}
		got := fmt.Sprint(values["muster_link_problems"], values["muster_link_skipped_keys"],
			values["muster_link_deletes_held"], values["muster_link_held_keys"])
		if got != want {
			t.Errorf("%+v: got %s, want %s", cursor, got, want)
		}
	}
}
