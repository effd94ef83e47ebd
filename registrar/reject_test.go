package registrar

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

const reportingWeb = "{name: web, checks: [{ttl: 1h, initial: passing}]}"

func reportTo(t *testing.T, r *Registrar, service string, s registry.Status) {
	t.Helper()
	if err := r.Report(probe.Key{
		Instance: registry.Ref{NS: "default", Svc: service, ID: "h1-" + service}, Check: "ttl",
	}, s, ""); err != nil {
		t.Fatal(err)
	}
}

func wantProblem(t *testing.T, r *Registrar, text string) {
	t.Helper()
	synctest.Wait()
	if s := r.Status(); len(s.Problems) != 1 || !strings.Contains(s.Problems[0], text) {
		t.Fatalf("got %+v, want one problem with %q", s, text)
	}
}

func wantReady(t *testing.T, r *Registrar) {
	t.Helper()
	synctest.Wait()
	if s := r.Status(); !s.Ready || len(s.Problems)+len(s.Rejected) > 0 {
		t.Fatalf("got %+v, want ready", s)
	}
}

func TestRejectedInstanceDelaysNoOther(t *testing.T) {
	for remedy, fault := range map[string]func(*strictStore){
		"readwrite /muster/v1/health/default/bad/ --prefix": func(s *strictStore) { s.denied = []string{"bad"} },
		"--max-request-bytes": func(s *strictStore) {
			s.refused["bad"] = status.Error(codes.InvalidArgument, "etcdserver: request is too large")
		},
		"kept changing": func(s *strictStore) { s.refused["bad"] = registry.ErrContention },
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newStrictStore()
			fault(s)
			r := s.open(t, "", "{name: bad}, "+reportingWeb)
			set(t, r, "a", "{name: db}")
			eventually(t, s.fake, shown("db PASSING", "web PASSING"), 0)
			wantProblem(t, r, remedy)
			if st := r.Status(); st.Ready || fmt.Sprint(st.Rejected) != "[default/bad/h1-bad]" || len(st.Pending) > 0 || !strings.Contains(st.notReadyReason(), remedy) {
				t.Fatalf("status %+v", st)
			}
			reportTo(t, r, "web", registry.StatusCritical)
			set(t, r, "a", "")
			eventually(t, s.fake, shown("web CRITICAL"), 0)
			reportTo(t, r, "web", registry.StatusPassing)
			pass(10 * time.Minute)
			if s.grants != 1 || s.logged(remedy) != 1 || s.puts > 150 {
				t.Fatalf("%d leases, %d log lines, %d puts", s.grants, s.logged(remedy), s.puts)
			}
			if err := r.Drain(t.Context()); err != nil || s.view() != shown("web DRAINING") {
				t.Fatalf("drain: %v, %s", err, s.view())
			}
			r.Undrain()
			pass(time.Second)
			s.change(func() { s.denied, s.refused = nil, nil })
			eventually(t, s.fake, shown("bad PASSING", "web PASSING"), maxBackoff)
			wantReady(t, r)
		})
	}
}

func TestRemovingARejectedServiceClearsItsProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStrictStore()
		s.denied = []string{"bad"}
		r := s.open(t, "", "")
		set(t, r, "a", "{name: bad}")
		wantProblem(t, r, "default/bad/h1-bad")
		set(t, r, "a", "")
		wantReady(t, r)
	})
}

func TestRevokedGrantMovesTheOthersToANewLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStrictStore()
		r := s.open(t, "", "{name: bad}, "+reportingWeb)
		set(t, r, "a", "{name: db}")
		eventually(t, s.fake, shown("bad PASSING", "db PASSING", "web PASSING"), 0)
		s.change(func() { s.denied = []string{"bad"} })
		reportTo(t, r, "web", registry.StatusWarning)
		set(t, r, "a", "")
		eventually(t, s.fake, shown("bad PASSING", "web WARNING"), 0)
		eventually(t, s.fake, shown("web WARNING"), DefaultTTL)
		throughout(t, s.fake, shown("web WARNING"), 2*DefaultTTL)
		wantProblem(t, r, "permission denied")
		s.change(func() { s.denied = nil })
		eventually(t, s.fake, shown("bad PASSING", "web WARNING"), maxBackoff)
		wantReady(t, r)
		if s.grants != 2 {
			t.Fatalf("%d leases", s.grants)
		}
	})
}

func TestFullStoreDeregistersFailedOrDrainedInstances(t *testing.T) {
	const service = "{name: web, ports: {http: 80}, checks: [{ttl: 1h, initial: passing}]}"
	for name, c := range map[string]struct {
		event         func(*testing.T, *Registrar)
		during, after string
	}{
		"failure": {func(t *testing.T, r *Registrar) {
			reportTo(t, r, "web", registry.StatusCritical)
		}, shown("db PASSING"), shown("db PASSING", "web CRITICAL")},
		"warning": {func(t *testing.T, r *Registrar) {
			reportTo(t, r, "web", registry.StatusWarning)
		}, shown("db PASSING", "web PASSING"), shown("db PASSING", "web WARNING")},
		"new port": {func(t *testing.T, r *Registrar) { set(t, r, "a", strings.Replace(service, "80", "81", 1)) }, shown("db PASSING"), shown("db PASSING", "web PASSING")},
		"drain": {func(t *testing.T, r *Registrar) {
			began := time.Now()
			if err := r.Drain(t.Context()); err != nil || time.Since(began) != DefaultDrainDelay {
				t.Errorf("drain: %v after %v", err, time.Since(began))
			}
		}, shown(), shown("db DRAINING", "web DRAINING")},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStrictStore()
				r := s.open(t, "", "{name: db}")
				set(t, r, "a", service)
				eventually(t, s.fake, shown("db PASSING", "web PASSING"), 0)
				s.change(func() { s.full = true })
				c.event(t, r)
				throughout(t, s.fake, c.during, 2*DefaultTTL)
				if st := r.Status(); st.Ready || !strings.Contains(fmt.Sprint(st.Problems), "--quota-backend-bytes") {
					t.Fatalf("status %+v", st)
				}
				s.change(func() { s.full = false })
				eventually(t, s.fake, c.after, maxBackoff)
			})
		})
	}
}
