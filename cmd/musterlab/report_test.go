package main

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/internal/load/scrape"
)

func TestMediansAreComparedWithTargets(t *testing.T) {
	f := measurements{}
	put := metric{name: "put", what: "server CPU a put", unit: "µs", target: 0.55}
	for i, v := range []float64{50, 90, 60} {
		f.add(put, kindEtcd, v)
		f.add(put, kindMuster, []float64{20, 21, 99}[i])
	}
	f.add(metric{name: "put", what: generatorCPU, unit: "µs"}, kindEtcd, 6)
	f.add(metric{name: "put", what: generatorCPU, unit: "µs"}, kindMuster, 15)
	memory := metric{name: "keys", what: "memory", unit: "MiB", target: 0.8}
	f.add(memory, kindEtcd, 100)
	f.add(memory, kindMuster, 81)
	f.add(metric{name: "unfinished"}, kindEtcd, 1)
	rows := f.rows(kindEtcd)
	if len(rows) != 3 || rows[0].Other != 60 || rows[0].Muster != 21 || rows[0].Ratio != 0.35 ||
		rows[0].Verdict != "ok" || rows[2].Verdict != "MISSED" {
		t.Errorf("rows %+v", rows)
	}
	s := shares(rows)
	if len(s) != 1 || s[0].Etcd != 0.1 || s[0].ClearlyCheaper {
		t.Errorf("shares %+v: a generator at 15 µs must not count as clearly cheaper than a server at 21 µs", s)
	}
	for _, format := range []string{"simple", "markdown", "json"} {
		var b strings.Builder
		err := f.write(&b, format, kindEtcd, []string{"here"})
		if err != nil || !strings.Contains(b.String(), "MISSED") || !strings.Contains(b.String(), "here") {
			t.Errorf("%s: %v\n%s", format, err, b.String())
		}
	}
}

func TestMetricsAreReadAndInterpolated(t *testing.T) {
	const text = `# HELP h help
h_bucket{le="0.001"} 50
h_bucket{le="0.002"} 90
h_bucket{le="0.004"} 100
h_bucket{le="+Inf"} 100
h_sum 1.5
h_count 100
other 1e3
unwanted 2
`
	s, err := scrape.Parse(strings.NewReader(text), []string{"h", "other"})
	if err != nil {
		t.Fatal(err)
	}
	if s["other"] != 1000 || s["h_count"] != 100 || s["unwanted"] != 0 {
		t.Errorf("read %v", s)
	}
	h := bucketsOf(s, "h")
	for q, want := range map[float64]float64{0.5: 0.001, 0.25: 0.0005, 0.7: 0.0015, 0.99: 0.0038, 1: 0.004} {
		if got := h.quantile(q); math.Abs(got-want) > 1e-9 {
			t.Errorf("quantile %v is %v, want %v", q, got, want)
		}
	}
	if d := cumulative(nil).add(h, h); d.count() != 0 || d.quantile(0.99) != 0 {
		t.Errorf("want no difference between equal scrapes, got %v", d)
	}
}

func TestSyncsDuringCheckpointsAreReportedSeparately(t *testing.T) {
	at := func(ms int, syncs, slow, finished, took float64, resident int64) observation {
		return observation{
			at: time.Duration(ms) * time.Millisecond, resident: resident, live: 10 << 20,
			checkpoints: finished, checkpointsTook: took,
			syncs: cumulative{{0.001, syncs - slow}, {0.032, syncs}, {math.Inf(1), syncs}},
		}
	}
	seen := observations{
		at(250, 100, 0, 0, 0, 100<<20),
		at(500, 200, 0, 0, 0, 100<<20),
		// a 0.4 s checkpoint ends after this sample, at about 900 ms
		at(750, 300, 50, 0, 0, 280<<20),
		at(1000, 400, 100, 1, 0.4, 276<<20),
		at(1250, 500, 100, 1, 0.4, 200<<20),
	}
	r := seen.report(&bench.Result{})
	// The checkpoint began at 350 ms at the earliest, so it overlaps three intervals.
	if r.Checkpoints != 1 || r.Beside.Count != 300 || r.Otherwise.Count != 100 ||
		r.Otherwise.P99 > 1 || r.Beside.P99 < 10 || r.SyncsOK {
		t.Errorf("report %+v", r)
	}
	if r.MemoryOK || r.Worst != 4<<20 || r.WorstAt != 0.75 || r.Peak != 280<<20 {
		t.Errorf("280 MiB resident with 10 MiB live should be 4 MiB over the limit: %+v", r)
	}
}
