package probe

import (
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/registry"
)

type options = registry.CheckOptions

// expectProbe runs one probe. want is the status, optionally followed by a space and part of the
// output.
func expectProbe(t *testing.T, kind registry.CheckKind, target string, o options, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	r := new(Prober).Probe(ctx, registry.Check{Kind: kind, Target: target, Options: &o})
	if status, output, _ := strings.Cut(want, " "); r.Status.String() != status || !strings.Contains(r.Output, output) {
		t.Errorf("%s %s %+v: got %+v, want %s", kind, target, o, r, want)
	}
}

func echoRequest(w http.ResponseWriter, q *http.Request) {
	if to := q.URL.Query().Get("to"); to != "" {
		http.Redirect(w, q, to, http.StatusFound)
		return
	}
	body, _ := io.ReadAll(q.Body)
	fmt.Fprintln(w, q.Method, q.Host, q.Header.Get("X-Key"), string(body))
}

func TestHTTPCheckOptions(t *testing.T) {
	web, secure := httptest.NewServer(http.HandlerFunc(echoRequest)), httptest.NewTLSServer(http.HandlerFunc(echoRequest))
	defer web.Close()
	defer secure.Close()
	const kind = registry.CheckHTTP
	expectProbe(t, kind, web.URL, options{Method: "POST", Headers: map[string]string{"host": "shop", "X-Key": "k"}, Send: "hi", Body: "^POST shop k hi"}, "PASSING")
	expectProbe(t, kind, web.URL, options{Body: "^POST"}, "CRITICAL doesn't match")
	expectProbe(t, kind, web.URL, options{Status: []string{"204"}}, "CRITICAL expected 204")
	expectProbe(t, kind, web.URL+"?to=/", options{Status: []string{"3xx"}}, "PASSING 302")
	expectProbe(t, kind, web.URL+"?to=/", options{Redirects: true}, "PASSING 200")

	ca := filepath.Join(t.TempDir(), "ca.pem")
	os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600)
	for kind, target := range map[registry.CheckKind]string{
		kind: secure.URL, registry.CheckTCP: secure.Listener.Addr().String(),
	} {
		expectProbe(t, kind, target, options{TLS: &registry.CheckTLS{}}, "CRITICAL certificate")
		expectProbe(t, kind, target, options{TLS: &registry.CheckTLS{CA: ca}}, "PASSING")
		expectProbe(t, kind, target, options{TLS: &registry.CheckTLS{CA: ca, ServerName: "other"}},
			"CRITICAL not other")
		expectProbe(t, kind, target, options{TLS: &registry.CheckTLS{SkipVerify: true}}, "PASSING")
	}
}

func TestAnHTTPCheckFollowsRedirectsWithinItsServer(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/{$}", echoRequest)
	mux.HandleFunc("/private", func(w http.ResponseWriter, q *http.Request) {
		if q.Header.Get("Authorization") == "" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	mux.Handle("/loop", http.RedirectHandler("/loop", http.StatusFound))
	mux.Handle("/moved", http.RedirectHandler("/absent", http.StatusFound))
	web := httptest.NewServer(mux)
	defer web.Close()
	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("the other server was reached")
	}))
	defer other.Close()

	named := options{Headers: map[string]string{"Host": "localhost"}, Body: "^GET localhost "}
	port := web.URL[strings.LastIndex(web.URL, ":"):]
	for _, c := range []struct {
		to      string
		options options
		want    string
	}{
		{"/", options{}, "PASSING 200"},
		{web.URL, options{Status: []string{"200"}}, "PASSING 200"},
		{"/absent", options{}, "CRITICAL 404"},
		{"/moved", options{}, "CRITICAL , redirected to " + web.URL + "/absent"},
		{"/loop", options{}, "CRITICAL more than 10 redirects"},
		{other.URL, options{}, "CRITICAL not followed"},
		{"/?to=" + other.URL, options{}, "CRITICAL not followed"},
		{"/absent", options{Status: []string{"200", "302"}}, "PASSING 302"},
		{"/", options{Status: []string{"301"}}, "CRITICAL 302"},
		{"/", options{NoRedirects: true}, "CRITICAL 302"},
		{web.URL, named, "PASSING 200"},
		{"http://LOCALHOST:80/", named, "PASSING 200"},
		{"http://localhost" + port + "/", named, "PASSING 200"},
		{"http://localhost:1/", named, "CRITICAL not followed"},
		{"https://localhost" + port + "/", named, "CRITICAL not followed"},
		{
			"http://localhost/private",
			options{Headers: map[string]string{"Host": "localhost", "Authorization": "secret"}},
			"PASSING 200",
		},
	} {
		expectProbe(t, registry.CheckHTTP, web.URL+"?to="+c.to, c.options, c.want)
	}

	disabled := registry.Check{Kind: registry.CheckHTTP, Target: web.URL + "?to=/", Consul: true}
	if r := new(Prober).Probe(t.Context(), disabled); r.Status.Serving() {
		t.Errorf("with Consul's disable_redirects: %+v", r)
	}
}

func TestAConfinedCheckStaysAtItsAddress(t *testing.T) {
	web := httptest.NewServer(http.HandlerFunc(echoRequest))
	defer web.Close()
	other := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the other server was reached") }))
	defer other.Close()
	c := registry.Check{Kind: registry.CheckHTTP, Confined: true, Options: &options{Redirects: true}}
	for to, passes := range map[string]bool{"/": true, other.URL: false} {
		c.Target = web.URL + "?to=" + to
		if r := new(Prober).Probe(t.Context(), c); r.Status.Serving() != passes || strings.Contains(r.Output, "GET") {
			t.Errorf("redirected to %s: %+v", to, r)
		}
	}
	// These addresses are only passed to the address check. They are never dialled.
	for _, addr := range []string{"169.254.7.7:80", "[fe80::7%eth0]:80"} {
		if (&attempt{Check: c}).checkAddr("tcp", addr, nil) == nil || new(attempt).checkAddr("tcp", addr, nil) != nil {
			t.Errorf("%s must be refused to confined checks, and only to those", addr)
		}
	}
}

func TestHangingConfinedChecksDoNotStarveOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := Open(t.Context(), Config{Parallel: 1, Probe: func(ctx context.Context, c registry.Check) Result {
			if c.Confined {
				<-ctx.Done()
			}
			return passed("")
		}})
		defer r.Close()
		r.Set(map[Key]registry.Check{
			{Check: "hangs"}: {
				Kind: registry.CheckTCP, Target: "a:1", Interval: time.Hour, Timeout: time.Hour, Confined: true,
			},
			{Check: "other"}: {Kind: registry.CheckTCP, Target: "b:1", Interval: time.Second},
		})
		time.Sleep(time.Minute)
		if s, _ := r.State(Key{Check: "other"}); time.Since(s.At) > time.Second {
			t.Errorf("the other check last ran at %v", s.At)
		}
	})
}

func TestUDPCheckDetectsRepliesAndClosedPorts(t *testing.T) {
	t.Parallel()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for b := make([]byte, 16); ; {
			if n, from, err := conn.ReadFrom(b); err != nil {
				return
			} else if n > 0 {
				conn.WriteTo(b[:n], from)
			}
		}
	}()
	addr := conn.LocalAddr().String()
	expectProbe(t, registry.CheckUDP, addr, options{Send: "ping", Body: "ping"}, "PASSING answered")
	expectProbe(t, registry.CheckUDP, addr, options{Send: "ping", Body: "pong"}, "CRITICAL doesn't match")
	expectProbe(t, registry.CheckUDP, addr, options{}, "PASSING didn't refuse")
	conn.Close()
	expectProbe(t, registry.CheckUDP, addr, options{}, "CRITICAL refused")
}

func TestGRPCCheckCallsHealthService(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, states := grpc.NewServer(), health.NewServer()
	grpc_health_v1.RegisterHealthServer(server, states)
	states.SetServingStatus("shop.Cart", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	go server.Serve(l)
	defer server.Stop()
	for service, want := range map[string]string{"": "PASSING", "/shop.Cart": "CRITICAL NOT_SERVING", "/other": "CRITICAL unknown service"} {
		expectProbe(t, registry.CheckGRPC, l.Addr().String()+service, options{}, want)
	}
}

func TestGRPCDialErrorFitsInReason(t *testing.T) {
	got := new(Prober).Probe(t.Context(),
		registry.Check{Kind: registry.CheckGRPC, Target: "127.0.0.1:7000", Timeout: time.Minute, Remote: true})
	if !strings.Contains(Clip(got.Output, registry.MaxReason), "loopback") {
		t.Errorf("got %q", got.Output)
	}
}

func TestExecCheckUsesExitCode(t *testing.T) {
	for code, want := range []string{"PASSING disk", "CRITICAL exit status 1: disk", "CRITICAL exit status 2: disk"} {
		expectProbe(t, registry.CheckExec, "",
			options{Command: []string{"sh", "-c", fmt.Sprint("echo disk; exit ", code)}}, want)
	}
	expectProbe(t, registry.CheckExec, "",
		options{Command: []string{filepath.Join(t.TempDir(), "gone")}}, "CRITICAL no such file")
}

func TestOnlyNamedExitCodesAndConsulsOneWarn(t *testing.T) {
	for _, c := range []struct {
		warnCodes []int
		consul    bool
		want      string // for the exit codes 0 to 3
	}{
		{[]int{1, 3}, false, "PWCW"},
		{[]int{2}, false, "PCWC"},
		{nil, true, "PWCC"},
	} {
		got := ""
		for code := range 4 {
			o := options{Command: []string{"sh", "-c", fmt.Sprint("exit ", code)}, WarnCodes: c.warnCodes}
			check := registry.Check{Kind: registry.CheckExec, Consul: c.consul, Options: &o}
			got += new(Prober).Probe(t.Context(), check).Status.String()[:1]
		}
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
