package simtest

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// seedLimit is how long a seed may run before its process is killed. It is hundreds of times the
// duration of the slowest seed.
const seedLimit = 5 * time.Minute

// workerMemory is the heap size at which a worker collects garbage. A worker reaches this size
// after running a few seeds. By then, almost the whole heap is garbage.
const workerMemory = 256 << 20

// TestSoak runs fresh seeds for a given time. It uses one process per core, because simulations in
// one process would share crypto/rand. If interrupted, it stops early and still prints its report.
func TestSoak(t *testing.T) {
	if *soakFlag == 0 {
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second Ctrl-C exits immediately
	ctx, cancel := context.WithTimeout(ctx, *soakFlag)
	defer cancel()
	s := newSoak(uint64(time.Now().UnixNano()), os.Stderr)
	s.run(ctx, runtime.NumCPU(), time.Minute)
	fmt.Print(s.report())
	if len(s.mu.failures) > 0 {
		t.Fail()
	}
}

// A soak distributes seeds to worker processes and collects their results.
type soak struct {
	began   time.Time
	first   uint64
	log     io.Writer
	command func() *exec.Cmd // starts a process that runs TestSoakWorker

	mu struct {
		sync.Mutex
		drawn    uint64
		seeds    int // number of completed seeds
		total    Stats
		cpu      time.Duration
		failures []string
	}
}

// A verdict is a worker's result for one seed, sent as one line of JSON.
type verdict struct {
	Seed    uint64
	Stats   Stats
	Failure string
}

func newSoak(first uint64, log io.Writer) *soak {
	return &soak{began: time.Now(), first: first, log: log, command: func() *exec.Cmd {
		exe, err := os.Executable()
		cmd := exec.Command(exe, "-test.run=^TestSoakWorker$", "-test.timeout=0", "-worker",
			fmt.Sprint("-users=", *usersFlag), fmt.Sprint("-quotas=", *quotasFlag),
			fmt.Sprint("-sequences=", *sequencesFlag))
		cmd.Err = cmp.Or(cmd.Err, err)
		// Limit each worker to one processor, so that the workers' garbage collectors do not
		// compete.
		cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
		return cmd
	}}
}

// run keeps the given number of workers busy until ctx is done, and reports progress periodically.
func (s *soak) run(ctx context.Context, processes int, every time.Duration) {
	fmt.Fprintf(s.log, "soak: %d processes, seeds from %d on; Ctrl-C ends it with its report\n", processes, s.first)
	var workers sync.WaitGroup
	for range processes {
		workers.Go(func() {
			// Each worker runs at least one seed, and is replaced if it dies.
			for s.process(ctx) && ctx.Err() == nil {
			}
		})
	}
	done := make(chan struct{})
	go func() { workers.Wait(); close(done) }()
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-done:
			return
		case <-tick.C:
			s.progress()
		}
	}
}

// The method process starts one worker and feeds it seeds. It returns false if the worker cannot be
// started.
func (s *soak) process(ctx context.Context) bool {
	var stderr bytes.Buffer
	cmd := s.command()
	cmd.Stderr = &stderr
	in, err := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err := cmp.Or(err, err2, cmd.Start()); err != nil {
		s.fail(fmt.Sprintf("start a process: %v", err))
		return false
	}
	verdicts := json.NewDecoder(out)
	for {
		var v verdict
		seed := s.draw()
		limit := time.AfterFunc(seedLimit, func() { _ = cmd.Process.Kill() })
		_, err := fmt.Fprintln(in, seed)
		err = cmp.Or(err, verdicts.Decode(&v))
		slow := !limit.Stop()
		if err != nil {
			err = errors.Join(err, cmd.Wait())
			s.fail(fmt.Sprintf("seed %d: its process died (for lack of a verdict within %v: %v): %v\n%s\n%s",
				seed, seedLimit, slow, err, stderr.String(), replay(seed)))
			break
		}
		s.take(v)
		if ctx.Err() == nil {
			continue
		}
		if err := cmp.Or(in.Close(), cmd.Wait()); err != nil {
			s.fail(fmt.Sprintf("end a process: %v\n%s", err, stderr.String()))
		}
		break
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.cpu += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return true
}

func (s *soak) draw() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.drawn++
	return s.first + s.mu.drawn - 1
}

func (s *soak) take(v verdict) {
	s.mu.Lock()
	s.mu.seeds++
	s.mu.total.add(v.Stats)
	s.mu.Unlock()
	if v.Failure != "" {
		s.fail(fmt.Sprintf("seed %d: %s\n%s", v.Seed, v.Failure, replay(v.Seed)))
	}
}

func (s *soak) fail(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.failures = append(s.mu.failures, what)
	fmt.Fprintln(s.log, "FAILED:", what)
}

func (s *soak) progress() {
	s.mu.Lock()
	defer s.mu.Unlock()
	fmt.Fprintf(s.log, "soak: %v, %d seeds, %.1f cluster-hours, %d failures\n",
		time.Since(s.began).Round(time.Second), s.mu.seeds, s.mu.total.Simulated.Hours(), len(s.mu.failures))
}

// report returns the statistics and failures of the soak.
func (s *soak) report() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var b strings.Builder
	fmt.Fprintf(&b, "soak of seeds %d to %d\n", s.first, s.first+max(s.mu.drawn, 1)-1)
	b.WriteString(summary(s.mu.seeds, s.mu.total, time.Since(s.began)))
	if h := s.mu.cpu.Hours(); h > 0 {
		fmt.Fprintf(&b, "%.3f CPU-hours: %.0f cluster-hours per CPU-hour\n", h, s.mu.total.Simulated.Hours()/h)
	}
	fmt.Fprintf(&b, "%d failures\n", len(s.mu.failures))
	for _, f := range s.mu.failures {
		fmt.Fprintf(&b, "\n%s\n", f)
	}
	return b.String()
}

// TestSoakWorker is the worker process of TestSoak. It reads one seed per line and runs it, until
// the input ends.
func TestSoakWorker(t *testing.T) {
	if !*workerFlag {
		return
	}
	useHugePages()
	// Collecting garbage rarely, in large amounts, is cheapest.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(workerMemory)
	// The parent handles these signals and lets the current seed finish.
	signal.Ignore(os.Interrupt, syscall.SIGTERM)
	out := json.NewEncoder(os.Stdout)
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		seed, err := strconv.ParseUint(in.Text(), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		v := verdict{Seed: seed}
		t.Run(in.Text(), func(t *testing.T) {
			var err error
			opts := Options{Seed: seed, quotas: *quotasFlag, sequences: *sequencesFlag}
			if *usersFlag {
				withUsers(&opts)
			}
			if v.Stats, err = Run(t, opts); err != nil {
				v.Failure = err.Error()
			}
		})
		if err := out.Encode(v); err != nil {
			return // the parent is gone
		}
	}
}

// useHugePages requests huge pages for the memory that the heap will use. In a virtual machine,
// page table lookups otherwise take an eighth of the run time.
func useHugePages() {
	const madvHugepage = 14 // MADV_HUGEPAGE on Linux; package syscall does not define it
	if runtime.GOOS == "linux" {
		_ = syscall.Madvise(make([]byte, workerMemory), madvHugepage) // best effort
		// Free the slice, so that the heap can reuse its memory.
		runtime.GC()
	}
}

func TestASoakEndsEarlyWithItsReportWhenItIsInterrupted(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, "-test.run=^TestSoak$", "-test.timeout=0", "-soak=1h")
	var out bytes.Buffer
	cmd.Stdout = &out
	progress, err := cmd.StderrPipe()
	if err := cmp.Or(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	if _, err := bufio.NewReader(progress).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%v\n%s", err, out.String())
	}
	for _, want := range []string{"soak of seeds ", "cluster-hours per CPU-hour", "\n0 failures\n"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the report lacks %q:\n%s", want, out.String())
		}
	}
}

func TestASoakReportsSeedsThatFailAndProcessesThatDie(t *testing.T) {
	var log strings.Builder
	s := newSoak(7, &log)
	s.command = func() *exec.Cmd { return exec.Command(os.Args[0], "-test.run=^$") } // ends at once
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	s.run(ctx, 1, time.Hour)
	s.take(verdict{Seed: 8, Stats: Stats{Simulated: time.Hour, Faults: map[string]int64{"crash": 3}}, Failure: "stale read"})
	for _, want := range []string{"2 failures", "seed 7: its process died", "make sim SEED=7", "seed 8: stale read", "make sim SEED=8", "crash 3"} {
		if !strings.Contains(s.report(), want) {
			t.Errorf("the report lacks %q:\n%s", want, s.report())
		}
	}
}
