package incidents

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

var (
	only         = flag.String("incidents", "", "run the incidents whose name or list matches this regular expression")
	systemNames  = flag.String("systems", "muster,sidecars,programs,consul,consul-cache", "the systems to measure")
	runs         = flag.Int("runs", 5, "runs of each incident on each system")
	seed         = flag.Uint64("seed", 0, "seed for generated incidents and for when incidents begin (default: random)")
	atOnce       = flag.Int("at-once", 6, "number of networks that run at the same time")
	rate         = flag.Int("rate", 20, "requests a second of each client")
	services     = flag.Int("services", 1, "services on each host, of which only web has a check and clients")
	clientAddr   = flag.String("client-addr", "10.0.0.50", "address of the client host; at 10.0.1.0, glibc prefers the first host")
	consulBinary = flag.String("consul", "consul", "Consul's binary")
	resultDir    = flag.String("result-dir", "", "internal: where the process of a run saves its result")
)

var systems = map[string]struct {
	open    func(*site) system
	clients []string
}{
	"muster":       {func(s *site) system { return muster{s} }, []string{"DNS", "balancer", "nginx"}},
	"sidecars":     {func(s *site) system { return sidecars{muster{s}} }, []string{"DNS", "balancer", "nginx"}},
	"programs":     {newPrograms, []string{"DNS", "balancer", "nginx"}},
	"consul":       {func(s *site) system { return consul{site: s} }, []string{"DNS", "nginx"}},
	"consul-cache": {func(s *site) system { return consul{site: s, dnsCache: true} }, []string{"DNS", "nginx"}},
}

// TestMain runs the tests, or else the program of a host that the arguments name.
func TestMain(m *testing.M) {
	flag.Parse()
	switch flag.Arg(0) {
	case "application", "program":
		fmt.Println(serveApplication(flag.Arg(0) == "program"))
	case "client":
		fmt.Println(runClient(flag.Arg(1), flag.Arg(2)))
	default:
		os.Exit(m.Run())
	}
	os.Exit(1)
}

// A run is one measurement of an incident on a system.
type run struct {
	incident incident
	system   string
	number   int     // counts from 0
	result   *result // nil unless the run has succeeded
}

func (r *run) name() string { return fmt.Sprintf("%s.%s.%d", r.incident.name, r.system, r.number+1) }

// phase returns the time from a health check to the incident, which decides much of the loss. Each
// run draws it from another part of the check's interval, and all systems get the same phases, so
// that the medians of a few runs can be compared.
func (r *run) phase() time.Duration {
	fraction := rand.New(rand.NewPCG(*seed, uint64(r.number))).Float64()
	return time.Duration((float64(r.number) + fraction) / float64(*runs) * float64(checkInterval))
}

func TestIncidents(t *testing.T) {
	if *only == "" {
		t.Skip("run `make bench-incidents`")
	}
	if *seed == 0 {
		flag.Set("seed", fmt.Sprint(rand.Uint32()))
	}
	incidents = append(incidents, generate(10, *seed)...)
	plan := planRuns(t)
	if *resultDir != "" {
		// This is the sandbox of one run, which -test.run selects.
		for _, r := range plan {
			t.Run(r.name(), r.execute)
		}
		return
	}
	setUp(t)
	var wg sync.WaitGroup
	slots := make(chan struct{}, *atOnce)
	for i, r := range plan {
		slots <- struct{}{}
		wg.Go(func() {
			t.Run(r.name(), r.execute)
			fmt.Fprintf(os.Stderr, "[%d/%d] %s\n", i+1, len(plan), r.progress())
			<-slots
		})
	}
	wg.Wait()
	printTables(os.Stdout, plan)
}

// planRuns lists the selected runs in an order in which the systems take turns.
func planRuns(t *testing.T) (plan []*run) {
	selected, err := regexp.Compile(*only)
	if err != nil {
		t.Fatal(err)
	}
	for number := range *runs {
		for _, in := range incidents {
			for system := range strings.SplitSeq(*systemNames, ",") {
				if _, ok := systems[system]; !ok {
					t.Fatalf("unknown system %q: use muster, sidecars, programs, consul or consul-cache", system)
				}
				if slices.ContainsFunc([]string{in.name, in.list}, selected.MatchString) && in.runsOn(system) {
					plan = append(plan, &run{incident: in, system: system, number: number})
				}
			}
		}
	}
	if len(plan) == 0 || *atOnce < 1 || *rate < 1 {
		t.Fatalf("nothing to run: -incidents=%s must match an incident, and -runs, -at-once and -rate must be positive", *only)
	}
	return plan
}

// setUp sets the flags that the sandboxes inherit, and prints what is measured.
func setUp(t *testing.T) {
	flag.Set("result-dir", t.TempDir())
	binary, err := cluster.Build(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv(cluster.BinaryEnv, binary)
	fmt.Printf("Seed %d, %d runs, %d services on each host, %d requests a second from each client.\n", *seed, *runs, *services, *rate)
	printVersion(t, binary)
	if strings.Contains(*systemNames, "consul") {
		path, err := exec.LookPath(*consulBinary)
		if err == nil {
			path, err = filepath.Abs(path)
		}
		if err != nil {
			t.Fatal(err)
		}
		flag.Set("consul", path)
		printVersion(t, path)
	}
}

func printVersion(t *testing.T, binary string) {
	out, err := exec.Command(binary, "version").Output()
	if err != nil {
		t.Fatalf("%s version: %v", binary, err)
	}
	version, _, _ := strings.Cut(string(out), "\n")
	fmt.Printf("%s: %s\n", filepath.Base(binary), version)
}

// execute measures in a sandbox, which is another process, and so passes the result in a file.
func (r *run) execute(t *testing.T) {
	file := filepath.Join(*resultDir, r.name())
	cluster.WithNetwork(t, "", func(network *cluster.Production) {
		s := newSite(t, network, r.system, cmp.Or(r.incident.hosts, 6))
		data, err := json.Marshal(s.measure(r.incident, systems[r.system].clients, r.phase()))
		s.check(err)
		s.check(os.WriteFile(file, data, 0o600))
	})
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &r.result)
	}
	if err != nil {
		t.Fatal(err)
	}
}
