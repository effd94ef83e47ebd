package bench

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/load/histogram"
)

// A Result is the report of one benchmark run. With -w json, the command prints it as JSON.
type Result struct {
	Load        string            `json:"load"`
	Connections int               `json:"connections"`
	Clients     int               `json:"clients,omitempty"`
	Interrupted bool              `json:"interrupted,omitempty"`
	Operations  uint64            `json:"operations"` // successful operations
	Failed      uint64            `json:"failed"`
	Errors      map[string]uint64 `json:"errors,omitempty"`
	FirstError  string            `json:"-"` // the most frequent error
	Seconds     float64           `json:"seconds"`
	PerSecond   float64           `json:"operations_per_second"`
	ReplyBytes  uint64            `json:"reply_bytes"`
	Latency     latency           `json:"latency_ms"`
	// These fields hold the costs per operation. The Server fields are zero if the server is not on
	// this machine.
	ServerMicros    float64 `json:"server_cpu_us_per_operation,omitempty"`
	ServerWakeUps   float64 `json:"server_wake_ups_per_operation,omitempty"`
	KernelShare     float64 `json:"server_cpu_share_in_kernel,omitempty"`
	GeneratorMicros float64 `json:"generator_cpu_us_per_operation"`
	ServerPIDs      []int   `json:"server_pids,omitempty"`
	ServerResident  int64   `json:"server_resident_bytes,omitempty"`
	ServerPeak      int64   `json:"server_peak_resident_bytes,omitempty"`
	// ServerAdded is the peak resident memory minus the resident memory at the start.
	ServerAdded int64  `json:"server_added_bytes,omitempty"`
	Note        string `json:"note,omitempty"`
}

// latency holds latency statistics in milliseconds.
type latency struct {
	Mean float64 `json:"mean"`
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P99  float64 `json:"p99"`
	P999 float64 `json:"p99.9"`
	Max  float64 `json:"max"`
}

// Millis returns d in milliseconds.
func Millis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func (l *latency) from(h *histogram.Histogram) {
	*l = latency{
		Mean: Millis(h.Mean()), P50: Millis(h.Quantile(0.5)), P90: Millis(h.Quantile(0.9)),
		P99: Millis(h.Quantile(0.99)), P999: Millis(h.Quantile(0.999)), Max: Millis(h.Max()),
	}
}

// CheapEnough limits the load generator's CPU time, as a fraction of the server's CPU time. Above
// this limit, the generator may be the bottleneck.
const CheapEnough = 0.5

// generatorTooCostly reports whether the load generator uses so much CPU that it may be the
// bottleneck.
func (r *Result) generatorTooCostly() bool {
	return r.ServerMicros > 0 && r.GeneratorMicros > CheapEnough*r.ServerMicros
}

// Write prints the result in the format "simple" or "json".
func (r *Result) Write(w io.Writer, format string) error {
	if format == "json" {
		return json.NewEncoder(w).Encode(r)
	}
	var b strings.Builder
	line := func(name, format string, args ...any) {
		fmt.Fprintf(&b, "  %-16s %s\n", name+":", fmt.Sprintf(format, args...))
	}
	fmt.Fprintf(&b, "%s:", r.Load)
	if r.Clients > 0 {
		fmt.Fprintf(&b, " %d clients on", r.Clients)
	}
	fmt.Fprintf(&b, " %d connections\n", r.Connections)
	if r.Interrupted {
		line("interrupted", "the results are partial")
	}
	line("operations", "%d in %.2f s, %d failed", r.Operations, r.Seconds, r.Failed)
	for _, what := range slices.Sorted(maps.Keys(r.Errors)) {
		line("  failed", "%d × %s", r.Errors[what], what)
	}
	line("throughput", "%.1f/s", r.PerSecond)
	line("latency", "p50 %.3f ms, p90 %.3f, p99 %.3f, p99.9 %.3f, max %.3f, mean %.3f",
		r.Latency.P50, r.Latency.P90, r.Latency.P99, r.Latency.P999, r.Latency.Max, r.Latency.Mean)
	if r.Operations > 0 {
		line("reply", "%.1f bytes an operation", float64(r.ReplyBytes)/float64(r.Operations))
	}
	switch {
	case r.Note != "":
		line("note", "%s", r.Note)
	case len(r.ServerPIDs) == 0:
		line("server CPU", "unknown: no local process listens on the endpoints (see --server-pid)")
	default:
		line("server CPU", "%.2f µs per operation, %.0f %% of it in the kernel (pid %s)", r.ServerMicros, 100*r.KernelShare, strings.Trim(fmt.Sprint(r.ServerPIDs), "[]"))
		line("server wake-ups", "%.2f an operation", r.ServerWakeUps)
		line("server memory", "%.1f MiB resident, %.1f MiB at peak, %.1f MiB more than before the run",
			Mebi(r.ServerResident), Mebi(r.ServerPeak), Mebi(r.ServerAdded))
	}
	line("generator CPU", "%.2f µs an operation%s", r.GeneratorMicros, r.generatorShare())
	_, err := io.WriteString(w, b.String())
	return err
}

func (r *Result) generatorShare() string {
	switch {
	case r.ServerMicros == 0:
		return ""
	case r.generatorTooCostly():
		return fmt.Sprintf(", %.2f × the server's CPU time, so the load generator may be the bottleneck", r.GeneratorMicros/r.ServerMicros)
	default:
		return fmt.Sprintf(", %.2f × the server's", r.GeneratorMicros/r.ServerMicros)
	}
}

// Mebi returns n bytes in MiB.
func Mebi(n int64) float64 { return float64(n) / (1 << 20) }
