package main

import (
	"encoding/json"
	"fmt"
	"io"
	"time"

	"github.com/musterhq/muster/cmd/internal/bench"
)

// An observation is one sample of the server's state.
type observation struct {
	at              time.Duration
	resident, live  int64
	keys            int64
	syncs           cumulative
	checkpoints     float64 // number of checkpoints finished so far
	checkpointsTook float64 // total duration of the finished checkpoints, in seconds
}

type observations []observation

// duringCheckpoint reports, for the interval that ends at each observation, whether a checkpoint
// may have been in progress. It infers each checkpoint's start from its duration.
func (o observations) duringCheckpoint() []bool {
	in := make([]bool, len(o))
	for i := 1; i < len(o); i++ {
		if o[i].checkpoints == o[i-1].checkpoints {
			continue
		}
		took := time.Duration((o[i].checkpointsTook - o[i-1].checkpointsTook) * float64(time.Second))
		began := o[i-1].at - took // earliest possible start
		for j := i; j > 0 && o[j].at >= began; j-- {
			in[j] = true
		}
	}
	return in
}

// A soakReport is the output of `musterlab soak-memory`.
type soakReport struct {
	Load     *bench.Result `json:"load"`
	Keys     int64         `json:"keys"`
	Live     int64         `json:"live_bytes"`          // live bytes in the last sample
	Resident int64         `json:"resident_bytes"`      // resident memory in the last sample
	Peak     int64         `json:"peak_resident_bytes"` // maximum over all samples
	// Worst is the largest excess of resident memory over the limit. It is negative if memory
	// stayed below the limit.
	Worst       int64   `json:"worst_excess_bytes"`
	WorstAt     float64 `json:"worst_at_seconds"`    // time of the worst sample
	WorstLive   int64   `json:"live_bytes_at_worst"` // live bytes in the worst sample
	MemoryOK    bool    `json:"memory_ok"`
	Checkpoints int     `json:"checkpoints"` // number of completed checkpoints
	Beside      syncs   `json:"syncs_beside_checkpoint"`
	Otherwise   syncs   `json:"syncs_otherwise"`
	// Whether syncs during checkpoints were fast enough; false if no checkpoint ran.
	SyncsOK bool `json:"syncs_ok"`
}

// syncs summarizes the latency of log syncs.
type syncs struct {
	Count int64   `json:"count"`
	P50   float64 `json:"p50_ms"`
	P99   float64 `json:"p99_ms"`
	Most  float64 `json:"max_ms"` // upper bound on the slowest sync
}

func syncsOf(c cumulative) syncs {
	const toMillis = 1e3
	return syncs{Count: int64(c.count()), P50: c.quantile(0.5) * toMillis, P99: c.quantile(0.99) * toMillis, Most: c.quantile(1) * toMillis}
}

func (o observations) report(load *bench.Result) *soakReport {
	r := &soakReport{Load: load, MemoryOK: len(o) > 0}
	var beside, otherwise cumulative
	in := o.duringCheckpoint()
	for i, at := range o {
		excess := at.resident - (timesLive*at.live + headroom)
		if i == 0 || excess > r.Worst {
			r.Worst, r.WorstAt, r.WorstLive = excess, at.at.Seconds(), at.live
		}
		r.Peak = max(r.Peak, at.resident)
		r.MemoryOK = r.MemoryOK && excess <= 0
		r.Keys, r.Live, r.Resident = at.keys, at.live, at.resident
		if i == 0 {
			continue
		}
		r.Checkpoints += int(at.checkpoints - o[i-1].checkpoints)
		if in[i] {
			beside = beside.add(o[i-1].syncs, at.syncs)
		} else {
			otherwise = otherwise.add(o[i-1].syncs, at.syncs)
		}
	}
	r.Beside, r.Otherwise = syncsOf(beside), syncsOf(otherwise)
	r.SyncsOK = r.Beside.Count > 0 && r.Beside.P99 <= bench.Millis(syncP99Limit)
	return r
}

func (r *soakReport) write(w io.Writer, format string) error {
	if format == "json" {
		return json.NewEncoder(w).Encode(r)
	}
	if err := r.Load.Write(w, format); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, `memory:            %.1f MiB resident, %.1f at most; %.1f live in %d keys
  closest to limit: %.1f MiB below %d × live (%.1f) + %d MiB, after %.0f s: %s
log syncs:         beside %d checkpoints: %d, p50 %.2f ms, p99 %.2f, max ≤ %.0f; p99 at most %v: %s
  otherwise:        %d, p50 %.2f ms, p99 %.2f, max ≤ %.0f
`,
		bench.Mebi(r.Resident), bench.Mebi(r.Peak), bench.Mebi(r.Live), r.Keys,
		-bench.Mebi(r.Worst), timesLive, bench.Mebi(r.WorstLive), headroom>>20, r.WorstAt, verdict(r.MemoryOK),
		r.Checkpoints, r.Beside.Count, r.Beside.P50, r.Beside.P99, r.Beside.Most, syncP99Limit, r.syncVerdict(),
		r.Otherwise.Count, r.Otherwise.P50, r.Otherwise.P99, r.Otherwise.Most)
	return err
}

func (r *soakReport) syncVerdict() string {
	if r.Checkpoints == 0 {
		return "unknown, because no checkpoint was written during the run: use a longer --duration"
	}
	return verdict(r.SyncsOK)
}
