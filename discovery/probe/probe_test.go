package probe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/registry"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func parse(s string) []registry.Status {
	var out []registry.Status
	for c := range strings.FieldsSeq(s) {
		out = append(out, map[string]registry.Status{
			"P": registry.StatusPassing, "W": registry.StatusWarning,
			"C": registry.StatusCritical, "U": registry.StatusUnknown,
		}[c])
	}
	return out
}

func TestThresholds(t *testing.T) {
	for _, c := range []struct {
		rise, fall      int
		results, states string
	}{
		// This is the example in Tracker's documentation.
		{2, 3, "C P C C P P C W C C C P W", "C P P P P P P P W W C C W"},
		{1, 1, "P C W P C", "P C W P C"},
		{2, 3, "W C C C P P", "W W W C C P"},
		{3, 1, "C W P C P P P", "C W W C C C P"},
		{2, 2, "P U U", "P P C"},
		{0, 0, "C P C", "C P C"},
	} {
		tr := NewTracker(c.rise, c.fall)
		want := parse(c.states)
		for i, r := range parse(c.results) {
			before := tr.Status()
			changed := tr.Observe(r)
			if tr.Status() != want[i] || changed != (before != want[i]) {
				t.Errorf("rise %d fall %d, %s: result %d gives %v (changed %v), want %v", c.rise, c.fall, c.results, i, tr.Status(), changed, want[i])
			}
		}
	}
}

func TestHTTPAnswersBecomeStatuses(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var code int
		_, _ = fmt.Sscanf(r.URL.Path, "/%d", &code)
		if code == 302 {
			w.Header().Set("Location", "https://"+r.Host)
		}
		w.WriteHeader(code)
		_, _ = w.Write([]byte(strings.Repeat("é", 4000)))
	}))
	defer srv.Close()
	var p Prober
	for code, want := range map[int]registry.Status{
		200: registry.StatusPassing, 203: registry.StatusPassing, 429: registry.StatusWarning,
		302: registry.StatusCritical, 404: registry.StatusCritical, 503: registry.StatusCritical,
	} {
		r := p.Probe(t.Context(), registry.Check{Kind: registry.CheckHTTP, Target: fmt.Sprintf("%s/%d", srv.URL, code)})
		if r.Status != want || len(r.Output) > MaxOutput || !strings.Contains(r.Output, fmt.Sprint(code)) {
			t.Errorf("%d: %v, %d bytes: %.80s", code, r.Status, len(r.Output), r.Output)
		}
	}
	r := p.Probe(t.Context(), registry.Check{Kind: registry.CheckTCP, Target: srv.Listener.Addr().String()})
	if r.Status != registry.StatusPassing {
		t.Errorf("tcp: %+v", r)
	}
	srv.Close()
	for _, c := range []registry.Check{
		{Kind: registry.CheckHTTP, Target: srv.URL}, {Kind: registry.CheckTCP, Target: srv.Listener.Addr().String()},
	} {
		if r := p.Probe(t.Context(), c); r.Status != registry.StatusCritical || !strings.Contains(r.Output, "refused") {
			t.Errorf("closed port: %+v", r)
		}
	}
}

func TestASilentServiceTimesOut(t *testing.T) {
	p := Prober{Dial: func(context.Context, string, string) (net.Conn, error) {
		c, s := net.Pipe()
		go func() {
			b := make([]byte, 1024)
			for {
				if _, err := s.Read(b); err != nil {
					return
				}
			}
		}()
		return c, nil
	}}
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		start := time.Now()
		r := p.Probe(ctx, registry.Check{Kind: registry.CheckHTTP, Target: "http://service/"})
		if r.Status != registry.StatusCritical ||
			r.Output != "no response within the timeout" || time.Since(start) != 3*time.Second {
			t.Fatalf("%+v after %v", r, time.Since(start))
		}
	})
}

// A script is a fake probe that returns the results that the test sets. It also records changes.
type script struct {
	mu      sync.Mutex
	status  registry.Status
	times   []time.Time
	changes []registry.Status
}

func (s *script) probe(context.Context, registry.Check) Result {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.times = append(s.times, time.Now())
	return Result{Status: s.status, Output: s.status.String()}
}

func (s *script) changed(_ Key, st State) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changes = append(s.changes, st.Status)
}

func (s *script) set(st registry.Status) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status = st
}

// open starts a runner. Unless cfg.Random is set, jitter is half of its maximum.
func open(t *testing.T, cfg Config) *Runner {
	t.Helper()
	if cfg.Random == nil {
		cfg.Random = func() float64 { return 0.5 }
	}
	r, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

var web = Key{Instance: registry.Ref{NS: "default", Svc: "web", ID: "a"}, Check: "tcp"}

func TestTheRunnerKeepsTheIntervalAfterARandomStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &script{status: registry.StatusPassing}
		numbers := []float64{0.5, 0.25}
		r := open(t, Config{Probe: s.probe, OnChange: s.changed, Random: func() float64 {
			n := numbers[0]
			numbers = numbers[1:]
			return n
		}})
		start := time.Now()
		if err := r.Set(map[Key]registry.Check{
			web: {Kind: registry.CheckTCP, Target: "h:1", Interval: 8 * time.Second},
		}); err != nil {
			t.Fatal(err)
		}
		if st, ok := r.State(web); !ok || st.Status != registry.StatusCritical || st.Served {
			t.Fatalf("at first: %+v", st)
		}
		time.Sleep(20 * time.Second)
		synctest.Wait()
		var got []string
		for _, at := range s.times {
			got = append(got, at.Sub(start).String())
		}
		if fmt.Sprint(got) != "[500ms 3.2s 11.2s 19.2s]" {
			t.Fatalf("probes at %v", got)
		}
		s.set(registry.StatusCritical)
		time.Sleep(20 * time.Second) // probes run at 27.2 s and 35.2 s
		if st, _ := r.State(web); st.Status != registry.StatusPassing || st.Last != registry.StatusCritical {
			t.Fatalf("after two failures: %+v", st)
		}
		time.Sleep(4 * time.Second) // this sleep includes the probe at 43.2 s
		synctest.Wait()
		if st, _ := r.State(web); st.Status != registry.StatusCritical || st.Output != "CRITICAL" {
			t.Fatalf("after three failures: %+v", st)
		}
		if fmt.Sprint(s.changes) != "[PASSING CRITICAL]" {
			t.Fatalf("changes %v", s.changes)
		}
	})
}

func TestTTLReportIsValidForTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &script{}
		r := open(t, Config{OnChange: s.changed})
		k := Key{Instance: web.Instance, Check: "self"}
		if err := r.Set(map[Key]registry.Check{k: {Kind: registry.CheckTTL, TTL: 10 * time.Second}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		for range 5 {
			if err := r.Report(k, registry.StatusPassing, strings.Repeat("x", 2*MaxOutput)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(9 * time.Second)
		}
		synctest.Wait()
		if st, _ := r.State(k); st.Status != registry.StatusPassing || len(st.Output) != MaxOutput {
			t.Fatalf("%v, %d bytes", st.Status, len(st.Output))
		}
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if st, _ := r.State(k); st.Status != registry.StatusCritical || st.Output != "no status reported for 10s" {
			t.Fatalf("%+v", st)
		}
		if err := r.Report(k, registry.StatusWarning, ""); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if fmt.Sprint(s.changes) != "[CRITICAL PASSING CRITICAL WARNING]" {
			t.Fatalf("changes %v", s.changes)
		}
		if err := r.Report(Key{}, registry.StatusPassing, ""); !errors.Is(err, ErrNoCheck) {
			t.Fatalf("got %v", err)
		}
		if err := r.Report(k, registry.StatusDraining, ""); !errors.Is(err, registry.ErrInvalid) {
			t.Fatalf("got %v", err)
		}
	})
}

func TestParallelLimitAndWaitExcludedFromTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var now, most, timeouts atomic.Int32
		r := open(t, Config{Parallel: 3, Probe: func(ctx context.Context, _ registry.Check) Result {
			if n := now.Add(1); n > most.Load() {
				most.Store(n)
			}
			defer now.Add(-1)
			select {
			case <-time.After(500 * time.Millisecond):
			case <-ctx.Done():
				timeouts.Add(1)
			}
			return Result{Status: registry.StatusPassing}
		}})
		checks := map[Key]registry.Check{}
		for i := range 30 {
			checks[Key{Instance: web.Instance, Check: fmt.Sprint("c", i)}] = registry.Check{
				Kind: registry.CheckTCP, Target: "h:1", Interval: 10 * time.Second, Timeout: time.Second,
			}
		}
		if err := r.Set(checks); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		if most.Load() != 3 || timeouts.Load() != 0 {
			t.Fatalf("%d at once, %d time-outs", most.Load(), timeouts.Load())
		}
		for k, st := range r.States() {
			if st.Status != registry.StatusPassing {
				t.Fatalf("%s: %+v", k, st)
			}
		}
	})
}

func TestSetKeepsStateOfUnchangedChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &script{status: registry.StatusPassing}
		r := open(t, Config{Probe: s.probe})
		same := registry.Check{Kind: registry.CheckTCP, Target: "h:1", Interval: time.Second}
		other := Key{Instance: web.Instance, Check: "other"}
		if err := r.Set(map[Key]registry.Check{web: same, other: same}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		changed := same
		changed.Target = "h:2"
		if err := r.Set(map[Key]registry.Check{
			web: same, other: {Kind: registry.CheckTCP, Target: "nonsense"},
		}); !errors.Is(err, registry.ErrInvalid) {
			t.Fatalf("got %v", err)
		}
		if err := r.Set(map[Key]registry.Check{web: same, other: changed}); err != nil {
			t.Fatal(err)
		}
		if st, _ := r.State(web); !st.Served {
			t.Fatal("an unchanged check was restarted")
		}
		if st, _ := r.State(other); st.Served {
			t.Fatal("a changed check kept its state")
		}
		if err := r.Set(map[Key]registry.Check{web: changed}); err != nil {
			t.Fatal(err)
		}
		s.set(registry.StatusCritical)
		time.Sleep(1500 * time.Millisecond)
		if st, _ := r.State(web); st.Decided {
			t.Fatalf("decided too early: %+v", st)
		}
		time.Sleep(3 * time.Second)
		if st, _ := r.State(web); !st.Decided || st.Served {
			t.Fatalf("not decided after three failures: %+v", st)
		}
		if err := r.Set(nil); err != nil || len(r.States()) != 0 {
			t.Fatalf("%v, %v", err, r.States())
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		if err := r.Set(nil); !errors.Is(err, ErrClosed) {
			t.Fatalf("got %v", err)
		}
	})
}
