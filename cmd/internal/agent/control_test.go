package agent

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/agent/etcdproxy"
	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func (f *fixture) wantOutput(want string, args ...string) {
	f.Helper()
	if out, err := f.command(args...); err != nil || !strings.Contains(out, want) {
		f.Errorf("%s: got %q, %v; want %q", args, out, err, want)
	}
}

func TestOnlyADrainedAgentDeregistersWhenItStops(t *testing.T) {
	f := newFixture(t)
	const settings = withService + "drain: {delay: 10ms}\n"
	f.start(settings)
	f.awaitReady()
	f.wantOutput("drained", "drain", "--wait")
	f.wantOutput("draining", "status")
	f.wantOutput("drain cancelled", "drain", "--cancel")
	f.awaitReady()
	f.stop()
	if !strings.Contains(f.registry(), "/web/") {
		t.Fatal("a stop without a drain deregistered the service")
	}
	f.wantFailure("no agent answers", "status")
	f.start(settings)
	f.awaitReady()
	// an unknown key must not prevent a drain
	f.write("agent.yaml", "data-dir: "+f.path("data")+"\nmisspelled: x")
	f.wantOutput("draining", "drain")
	f.stop()
	if strings.Contains(f.registry(), "/web/") {
		t.Errorf("a drained agent left its service registered:\n%s", f.registry())
	}
}

func TestMaintenanceIsStoredOrFails(t *testing.T) {
	f := newFixture(t)
	f.start("user: guest:guest-1\n")
	f.wantOutput("h1: not in maintenance", "maintenance")
	f.wantFailure("nothing was changed", "maintenance", "--for", "1h")
	f.wantOutput("by ann: new kernel", "maintenance", "on", "--by", "ann", "--reason", "new kernel")
	f.wantOutput("by ann", "maintenance")
	f.wantOutput("by ann: new kernel", "maintenance", "on", "--by", "bob", "--for", "1m")
	f.wantOutput("kept maintenance until", "maintenance", "off", "--by", "bob")
	f.wantOutput("by ann: new kernel", "maintenance", "on", "--by", terminal.Author(), "--for", "1m") // as ctl does
	f.wantOutput("kept maintenance until", "maintenance", "off")
	f.wantOutput("by ann: new kernel", "maintenance", "off")
	f.wantOutput("not in maintenance", "maintenance")
	f.enableAuth()
	f.wantFailure("permission denied", "maintenance", "on")
	if status := f.status(); strings.Contains(status, "guest-1") {
		t.Errorf("the status shows the password:\n%s", status)
	}
}

func TestAFailingCheckMakesTheStatusUnready(t *testing.T) {
	f := newFixture(t)
	f.start(withHTTP + "node-addr: 10.0.0.1\nservices: [{name: web, ports: {http: 80}, checks: [{ttl: 1h}]}]")
	f.awaitCode("/readyz", "", http.StatusOK) // the agent can answer lookups
	f.wantFailure("not ready", "status", "--ready")
	f.wantOutput("web", "checks")
	out, err := f.command("status", "-w", "json")
	f.ok(err)
	var s agentStatus
	f.ok(json.Unmarshal([]byte(out), &s))
	if s.Ready || s.Node != "h1" || len(s.Listeners) != 1 {
		t.Errorf("got %s", out)
	}
}

func TestAnAgentWithoutACacheIsUnready(t *testing.T) {
	f := newFixture(t)
	f.stopMember()
	f.start("metrics-listen: 127.0.0.1:0\ndns-listen: 127.0.0.1:0\n")
	if err := f.agent.checkReady(f.agent.partStatuses()); err == nil {
		t.Error("the agent is ready")
	}
}

func TestEachStateOfAPrefixCacheHasItsProblem(t *testing.T) {
	for _, c := range []struct {
		copy    etcdproxy.CopyStatus
		want    string
		unready bool
	}{
		{etcdproxy.CopyStatus{Revision: 1}, "", false},
		{etcdproxy.CopyStatus{}, "has not been read yet", false},
		{etcdproxy.CopyStatus{Revision: 1, AgeSeconds: 9999, Forbidden: true}, "grant read permission", false},
		{etcdproxy.CopyStatus{Revision: 1, Obsolete: true}, "restored or replaced", false},
		{etcdproxy.CopyStatus{Revision: 1, AgeSeconds: 0.1}, "0s old", false},
		{etcdproxy.CopyStatus{Revision: 1, AgeSeconds: 60, Error: "no leader"}, "60s old: no leader", false},
		{etcdproxy.CopyStatus{Revision: 1, AgeSeconds: 61}, "more than --max-stale", true},
		{etcdproxy.CopyStatus{Revision: 1, SaveError: "disk full"}, "disk full", false},
	} {
		s := etcdStatus(etcdproxy.Status{Copies: []etcdproxy.CopyStatus{c.copy}}, time.Minute)
		if got := strings.Join(s.Problems, "\n"); !strings.Contains(got, c.want) || (got == "") != (c.want == "") || (s.Unready != "") != c.unready {
			t.Errorf("%+v: got %+v; want %q, unready %v", c.copy, s, c.want, c.unready)
		}
	}
}

func TestAStoppingAgentFinishesItsRequests(t *testing.T) {
	slot.Parallel(t)
	a := &agent{log: slog.New(slog.DiscardHandler), failed: make(chan error, 1)}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closing := &closeSignal{Listener: l, closed: make(chan struct{}, 2)}
	stopped := make(chan error, 1)
	a.serveHTTP(t.Context(), closing, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		go func() { stopped <- a.close() }()
		<-closing.closed
		<-time.After(50 * time.Millisecond) // a slow request
		io.WriteString(w, "finished")
	}))
	started := make(chan struct{})
	closing.started = started
	a.serving[0]()
	close(started)
	q, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+l.Addr().String(), nil)
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if body, err := io.ReadAll(r.Body); string(body) != "finished" || <-stopped != nil || len(a.failed) > 0 {
		t.Errorf("got %q, %v; failures: %d", body, err, len(a.failed))
	}
}

// closeSignal is a listener that starts to accept connections when the channel in its field
// "started" is closed. It signals on the channel "closed" when Close is called.
type closeSignal struct {
	net.Listener
	started, closed chan struct{}
}

func (l *closeSignal) Accept() (net.Conn, error) {
	<-l.started
	return l.Listener.Accept()
}

func (l *closeSignal) Close() error {
	l.closed <- struct{}{}
	return l.Listener.Close()
}

func TestOnlyAnEarlyErrorOfAGoroutineEndsTheAgent(t *testing.T) {
	a := &agent{failed: make(chan error, 1)}
	a.spawn(t.Context(), func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
	if err := a.close(); err != nil || len(a.failed) > 0 {
		t.Fatalf("close returned %v; failures: %d", err, len(a.failed))
	}
	a.spawn(t.Context(), func(context.Context) error { return io.ErrUnexpectedEOF })
	select {
	case <-a.failed:
	case <-time.After(time.Minute):
		t.Error("the error was dropped")
	}
}
