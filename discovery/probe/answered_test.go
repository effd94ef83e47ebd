//go:build unix

package probe

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestOnlyAResponseOrAnExitStatusIsAnAnswer(t *testing.T) {
	t.Parallel()
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.URL.Path == "/hang" {
			<-q.Context().Done()
		}
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer web.Close()

	l := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	server, states := grpc.NewServer(), health.NewServer()
	grpc_health_v1.RegisterHealthServer(server, states)
	states.SetServingStatus("", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	go server.Serve(l)
	defer server.Stop()

	const closed, brief = "127.0.0.1:1", 100 * time.Millisecond
	for _, c := range []struct {
		kind           registry.CheckKind
		target, script string
		timeout        time.Duration
		want           bool
	}{
		{registry.CheckHTTP, web.URL, "", time.Minute, true},
		{registry.CheckHTTP, web.URL + "/hang", "", brief, false},
		{registry.CheckHTTP, "http://" + closed, "", time.Minute, false},
		{registry.CheckTCP, closed, "", time.Minute, false},
		{registry.CheckGRPC, l.Addr().String(), "", time.Minute, true},
		{registry.CheckGRPC, l.Addr().String() + "/unknown", "", time.Minute, true},
		{registry.CheckGRPC, closed, "", time.Minute, false},
		{registry.CheckExec, "", "exit 2", time.Minute, true},
		{registry.CheckExec, "", "sleep 60", brief, false},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
		o := options{Command: []string{"sh", "-c", c.script}}
		check := registry.Check{Kind: c.kind, Target: c.target, Options: &o}
		if got := new(Prober).Probe(ctx, check); got.Status != registry.StatusCritical || got.Answered != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
		cancel()
	}
}

func TestAnAnswerIsReportedAndLastsUntilTheCheckRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var next atomic.Pointer[Result]
		var reported atomic.Bool
		next.Store(&Result{Status: registry.StatusPassing})
		runCheck(t, Config{
			Probe:    func(context.Context, registry.Check) Result { return *next.Load() },
			OnChange: func(_ Key, s State) { reported.Store(s.Answered) },
		}, registry.Check{Kind: registry.CheckHTTP, Target: "http://app"})

		silence := Result{Status: registry.StatusCritical}
		failure := Result{Status: registry.StatusCritical, Answered: true}
		success := Result{Status: registry.StatusPassing, Answered: true}
		for i, step := range []struct {
			result Result
			want   bool
		}{{success, false}, {silence, false}, {failure, true}, {silence, true}, {success, false}, {silence, false}} {
			next.Store(&step.result)
			<-time.After(time.Minute)
			if got := reported.Load(); got != step.want {
				t.Errorf("step %d: got Answered = %v, want %v", i, got, step.want)
			}
		}
	})
}

func TestAReportIsAnAnswerButAnExpiryIsNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := runCheck(t, Config{}, registry.Check{Kind: registry.CheckTTL, TTL: time.Minute})
		must.Get(0, r.Report(webCheck, registry.StatusPassing, ""))
		<-time.After(time.Hour)
		if s, _ := r.State(webCheck); s.Status != registry.StatusCritical || s.Answered {
			t.Errorf("after the expiry: got %+v", s)
		}

		must.Get(0, r.Report(webCheck, registry.StatusCritical, "replica"))
		if s, _ := r.State(webCheck); !s.Answered {
			t.Errorf("after the report: got %+v", s)
		}
	})
}
