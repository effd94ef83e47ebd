package fleet

import (
	"context"
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"
)

func TestTheLargestFleetHasTheStatedShape(t *testing.T) {
	t.Parallel()
	const hosts = 10_000
	sizes, followers := map[service]int{}, map[service]int{}
	for host := range hosts {
		for _, i := range instancesOf(host, host+1) {
			sizes[i.Service]++
			if slot, version := splitPort(i.port(maxVersions - 1)); i.host() != host || slot != i.Slot || version != maxVersions-1 || i.port(version) > 65535 {
				t.Fatalf("%v of host %d has host %d, slot %d and version %d", i, host, i.host(), slot, version)
			}
		}
		used := servicesUsedBy(host, hosts)
		slices.Sort(used)
		if len(slices.Compact(used)) != usedServices {
			t.Fatalf("host %d uses %v", host, used)
		}
		for _, s := range used {
			followers[s]++
		}
	}
	if all := slices.Compact(slices.Collect(maps.Values(sizes))); len(sizes) != 8600 || !slices.Equal(all, []int{serviceSize}) {
		t.Errorf("there are %d services with sizes %v", len(sizes), all)
	}
	for s := range followers {
		if parsed, ok := parseService(s.String()); !ok || parsed != s || s != commonService && sizes[s] == 0 {
			t.Fatalf("%v is used, but does not exist or parses as %v", s, parsed)
		}
	}
	if followers[commonService] != hosts || followers[0] < 50*max(followers[8000], 1) {
		t.Errorf("followers: %d of common, %d of the first service, %d of a late one", followers[commonService], followers[0], followers[8000])
	}
}

func TestAPlanChangesTheTruthAtItsRate(t *testing.T) {
	t.Parallel()
	a, b := instance{1, 0}, instance{2, 0}
	state := truth{a: 0, b: 0}
	before := state.digests()
	changes := state.plan(rand.New(rand.NewPCG(1, 1)), []instance{a}, 10, 2*time.Second)
	if len(changes) != 20 || changes[19] != (change{a, 20, 1900 * time.Millisecond}) || state[a] != 20 {
		t.Errorf("changes %v, truth %v", changes, state)
	}
	if after := state.digests(); after[1] == before[1] || after[2] != before[2] {
		t.Errorf("digests went from %v to %v", before, after)
	}
}

func TestLatencyRunsFromTheScheduleAndUndeliveredChangesAreMissing(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	start, a, b, common := time.Now(), instance{1, 0}, instance{1, 3}, instance{commonService, 0}
	plan := byService([]change{{a, 1, 10 * ms}, {a, 2, 20 * ms}, {b, 1, 30 * ms}, {instance{2, 0}, 1, 40 * ms}, {common, 1, 50 * ms}})
	tr := newTracker(start, plan, []service{1, commonService})
	tr.observePorts(1, start.Add(25*ms), []int{a.port(0), b.port(0)})
	tr.observePorts(1, start.Add(100*ms), []int{a.port(2)}) // it skips a version, and lacks b
	tr.observePorts(1, start.Add(200*ms), []int{a.port(2), b.port(0)})
	tr.observePorts(commonService, start.Add(300*ms), []int{common.port(1)})
	d := newDeliveries()
	tr.addTo(d)
	if !slices.Equal(d.Latencies[ordinary], []time.Duration{90 * ms, 80 * ms}) || !slices.Equal(d.Latencies[commonService], []time.Duration{250 * ms}) {
		t.Errorf("latencies %v", d.Latencies)
	}
	if !maps.Equal(d.Missing, map[service]int{ordinary: 1}) || tr.complete() || !tr.awaited()[1].Equal(start.Add(30*ms)) {
		t.Errorf("missing %v, awaited %v", d.Missing, tr.awaited())
	}
	if len(plan[1]) != 3 || plan[1][0].Version != 1 {
		t.Errorf("the shared plan became %v", plan[1])
	}
}

func TestCountersAddUpAcrossRestarts(t *testing.T) {
	t.Parallel()
	const page = `# HELP grpc_server_msg_received_total 1
grpc_server_msg_received_total{grpc_method="Range",grpc_type="unary"} 4
grpc_server_msg_received_total{grpc_method="Follow",grpc_type="bidi_stream"} 1e+01
go_goroutines 7
`
	before, after := parseCounters(page), counters{}
	after.addTotals(before)
	after.addTotals(parseCounters(page))
	used := after.minus(before)
	if used.sum(requestsMetric) != 14 || after.sum("go_goroutines") != 0 || used.describeRequests(2) != "Follow 5, Range 2" {
		t.Errorf("used %v: %s", used, used.describeRequests(2))
	}
}

func TestOnlyADisturbedTimeIsInconclusive(t *testing.T) {
	t.Parallel()
	at := func(seconds int, times procfs.CPUStat) reading {
		return reading{
			at: time.Unix(int64(seconds), 0), servers: []time.Duration{time.Duration(seconds) * time.Second / 2},
			machine: machineTimesOf(procfs.Stat{CPUTotal: times, CPU: map[int64]procfs.CPUStat{0: {}, 1: {}}}),
		}
	}
	start := at(0, procfs.CPUStat{})
	calm := between(start, at(10, procfs.CPUStat{User: 6, System: 4, Idle: 9, Iowait: 1}))
	saturated := between(start, at(10, procfs.CPUStat{User: 15, System: 2, Idle: 1, SoftIRQ: 1, Steal: 1}))
	if calm.busy != 1 || calm.serverCores() != 0.5 || saturated.busy != 1.9 {
		t.Errorf("calm: %v; saturated: %v", calm, saturated)
	}
	late, collected := *calm, *calm
	late.late, collected.timed, collected.collections = time.Second, true, 1
	slow := plain("p99", 300, "ms").atMost(250)
	for i, c := range []struct {
		figure
		want string
	}{
		{slow.during(calm), missed},
		{slow.during(saturated), "inconclusive"},
		{slow.during(&late), "inconclusive"},
		{slow.during(&collected), "inconclusive"},
		{slow.atMost(300).during(saturated), "met"},
	} {
		if got := c.verdict(); got != c.want {
			t.Errorf("case %d: %s, want %s", i, got, c.want)
		}
	}
}

func TestAFailedPhaseKeepsTheOtherResults(t *testing.T) {
	t.Parallel()
	r := &report{out: io.Discard}
	r.beginTable("title")
	r.run(context.Background(), "small", "first", func() error { return errors.New("broken") })
	r.run(context.Background(), "large", "second", func() error { r.add(plain("memory", 50.04, "MiB").atMost(45)); return nil })
	var out strings.Builder
	r.out = &out
	r.summarize()
	if got, want := strings.Join(strings.Fields(out.String()), " "), "title large goal memory 50 MiB (MISSED) ≤ 45 MiB FAILED: small: first: broken"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAMedianHidesNoLoss(t *testing.T) {
	t.Parallel()
	for limit, want := range map[float64]float64{0: 5, 20: 1} {
		runs := []figure{plain("", 5, "").atMost(limit), plain("", 0, "").atMost(limit), plain("", 1, "").atMost(limit)}
		if got := summary(runs).value; got != want {
			t.Errorf("with a goal of %v: got %v, want %v", limit, got, want)
		}
	}
}

func TestABriefAbsenceOfAnInstanceIsCounted(t *testing.T) {
	t.Parallel()
	tr, d := newTracker(time.Now(), nil, nil), newDeliveries()
	tr.sizes = map[service]int{7: 20}
	for _, serving := range []int{20, 19, 20} {
		tr.count(7, serving)
	}
	tr.addTo(d)
	if d.Incomplete[ordinary] != 1 {
		t.Errorf("counted %v", d.Incomplete)
	}
}

func TestOnlyAppendedBytesStandForALaterRewrite(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write := func(name string, size int) os.FileInfo {
		path := filepath.Join(dir, name)
		err := os.WriteFile(path, make([]byte, size), 0o600)
		info, statErr := os.Stat(path)
		if err := errors.Join(err, statErr); err != nil {
			t.Fatal(err)
		}
		return info
	}
	before := map[string]os.FileInfo{"journal": write("journal", 100), "base": write("base", 1000)}
	after := map[string]os.FileInfo{"journal": write("journal", 130), "base": write("replacement", 2000), "new": write("new", 50)}
	if got := appended(before, after); got != 30 {
		t.Errorf("got %d bytes, want 30", got)
	}
}

func TestScanPortsFindsEachPortOnce(t *testing.T) {
	t.Parallel()
	got := scanPorts([]byte(`[{"Service":{"Port":4001,"TaggedAddresses":{"lan":{"Port":4001}}}},{"Service":{"Port":7000}}]`))
	if !slices.Equal(got, []int{4001, 7000}) {
		t.Errorf("got %v", got)
	}
}

func TestServersGetTheFirstAllowedCores(t *testing.T) {
	if first, others, err := splitCores([]int{1, 4, 5, 6}, 2); first != "1,4" || others != "5,6" || err != nil {
		t.Errorf("got %q, %q, %v", first, others, err)
	}
	for _, n := range []int{-1, 2} {
		if _, _, err := splitCores([]int{0, 1}, n); err == nil {
			t.Errorf("%d of 2 cores were accepted", n)
		}
	}
}
