package registrar

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	testprogram "github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	lib "github.com/musterhq/muster/registrar"
)

// TestMain lets the test binary run as muster registrar in a separate process. The registrar reaps
// all child processes, so it cannot run in the same process as the tests.
func TestMain(m *testing.M) {
	if os.Getenv("MUSTER_TEST_AS") == "registrar" {
		cmd := Command()
		cmd.SilenceErrors, cmd.SilenceUsage = true, true
		cmd.SetArgs(os.Args[1:])
		err := cmd.ExecuteContext(context.Background())
		var coded interface{ ExitCode() int }
		switch {
		case err == nil:
			os.Exit(0)
		case errors.As(err, &coded):
			os.Exit(coded.ExitCode())
		}
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
	testprogram.HideProfiles()
	testprogram.UndoNohup()
	slot.LiftLimit()
	os.Exit(m.Run())
}

// program is a running muster registrar.
type program struct {
	cmd *exec.Cmd
	out chan string // lines of stdout and stderr; closed when both reach EOF

	mu  sync.Mutex
	all []string
}

func launch(t *testing.T, as string, args ...string) *program {
	t.Helper()
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return start(t, as, exec.Command(exe, args...))
}

// start is like launch, for a command that executes the test binary.
func start(t *testing.T, as string, cmd *exec.Cmd) *program {
	t.Helper()
	p := &program{cmd: cmd, out: make(chan string, 10000)}
	p.cmd.Env = append(os.Environ(), "MUSTER_TEST_AS="+as)
	r, w := io.Pipe()
	p.cmd.Stdout, p.cmd.Stderr = w, w
	p.cmd.WaitDelay = 5 * time.Second
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(p.out)
		s := bufio.NewScanner(r)
		for s.Scan() {
			p.mu.Lock()
			p.all = append(p.all, s.Text())
			p.mu.Unlock()
			p.out <- s.Text()
		}
	}()
	exited := make(chan struct{})
	go func() {
		_ = p.cmd.Wait()
		_ = w.Close()
		close(exited)
	}()
	t.Cleanup(func() {
		for range 3 { // the third signal kills the command's process group
			_ = p.cmd.Process.Signal(syscall.SIGTERM)
			select {
			case <-exited:
			case <-time.After(300 * time.Millisecond):
			}
		}
		_ = p.cmd.Process.Kill()
		<-exited
		if t.Failed() {
			p.mu.Lock()
			defer p.mu.Unlock()
			t.Logf("output of %v:\n%s", cmd.Args[1:], strings.Join(p.all, "\n"))
		}
	})
	return p
}

// await waits for a line of output that contains the given text.
func (p *program) await(t *testing.T, want string) string {
	t.Helper()
	timeout := time.After(waitTimeout)
	for {
		select {
		case line, ok := <-p.out:
			if !ok {
				t.Fatalf("ended without a line with %q", want)
			}
			if strings.Contains(line, want) {
				return line
			}
		case <-timeout:
			t.Fatalf("no line with %q", want)
		}
	}
}

// end waits for the program to exit and returns its exit code.
func (p *program) end(t *testing.T) int {
	t.Helper()
	timeout := time.After(waitTimeout)
	for {
		select {
		case _, ok := <-p.out:
			if !ok {
				return p.cmd.ProcessState.ExitCode()
			}
		case <-timeout:
			t.Fatal("it doesn't end")
		}
	}
}

// printed reports whether the output so far contains the text.
func (p *program) printed(text string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Contains(strings.Join(p.all, "\n"), text)
}

func (p *program) signal(t *testing.T, s syscall.Signal) {
	t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		t.Fatal(err)
	}
}

// offlineArgs are arguments whose endpoint is unreachable. The wrapped command must run regardless.
var offlineArgs = []string{"run", "--name", "web", "--port", "http=8080", "--node", "h1", "--addr", "10.0.0.1", "--endpoints", "127.0.0.1:1"} //nolint:gochecknoglobals // a constant

func wrap(extra []string, script string) []string {
	return append(append(append([]string(nil), offlineArgs...), extra...), "--", "sh", "-c", script)
}

func TestTheExitCodeIsTheCommands(t *testing.T) {
	slot.Parallel(t)
	for script, want := range map[string]int{"exit 0": 0, "exit 3": 3, "kill -9 $$": 137} {
		if got := launch(t, "registrar", wrap(nil, script)...).end(t); got != want {
			t.Errorf("%s: %d, want %d", script, got, want)
		}
	}
	p := launch(t, "registrar", append(append([]string(nil), offlineArgs...), "--", "/no/such/command")...)
	if got := p.end(t); got != 127 {
		t.Errorf("no such command: %d", got)
	}
}

func TestSignalsGoToTheCommandAndTermOnlyAfterTheDrain(t *testing.T) {
	slot.Parallel(t)
	p := launch(t, "registrar", wrap([]string{"--stop-timeout", "1s"},
		`trap 'echo got usr1' USR1; trap 'echo got hup' HUP; trap 'echo got term; exit 7' TERM; echo up; while :; do sleep 0.05; done`)...)
	p.await(t, "up")
	p.signal(t, syscall.SIGUSR1)
	p.await(t, "got usr1")
	p.signal(t, syscall.SIGHUP)
	p.await(t, "got hup")
	p.signal(t, syscall.SIGTERM)
	p.await(t, "draining")
	p.await(t, "cannot drain the services") // the cluster is unreachable
	p.await(t, "got term")
	if got := p.end(t); got != 7 {
		t.Fatalf("exit code %d", got)
	}
}

func TestASecondSignalDoesNotWaitAndAThirdKills(t *testing.T) {
	slot.Parallel(t)
	p := launch(t, "registrar", wrap([]string{"--stop-timeout", "1h"}, `trap 'echo got term' TERM; echo up; while :; do sleep 0.05; done`)...)
	p.await(t, "up")
	p.signal(t, syscall.SIGTERM)
	p.await(t, "draining")
	p.signal(t, syscall.SIGTERM)
	p.await(t, "got term")
	p.signal(t, syscall.SIGTERM)
	if got := p.end(t); got != 137 {
		t.Fatalf("exit code %d", got)
	}
}

func TestACommandThatDoesNotStopIsKilled(t *testing.T) {
	slot.Parallel(t)
	p := launch(t, "registrar", wrap([]string{"--stop-timeout", "1s"}, `trap '' TERM; echo up; while :; do sleep 0.05; done`)...)
	p.await(t, "up")
	p.signal(t, syscall.SIGTERM)
	p.await(t, "killing it")
	if got := p.end(t); got != 137 {
		t.Fatalf("exit code %d", got)
	}
}

func TestTheCommandFindsTheAPIInItsEnvironment(t *testing.T) {
	slot.Parallel(t)
	p := launch(t, "registrar", wrap([]string{"--check", "ttl:5s"}, `echo url=$MUSTER_REGISTRAR_URL; exec sleep 60`)...)
	_, url, _ := strings.Cut(p.await(t, "url="), "url=")
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	// Retry, because the check does not exist until the registrar has reconciled once.
	for code := 0; code != http.StatusNoContent; {
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, url+"/v1/pass/ttl", strings.NewReader("fine"))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		if code = resp.StatusCode; code != http.StatusNoContent && code != http.StatusNotFound {
			t.Fatal(resp.Status)
		}
	}
	p.await(t, "check changed")
}

func TestInvalidFlagsFailBeforeStarting(t *testing.T) {
	// If invalid input is accepted by mistake, the test must not contact the default endpoint.
	t.Setenv("MUSTER_ENDPOINTS", "unix://"+t.TempDir()+"/absent")
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	bad := filepath.Join(t.TempDir(), "bad.yaml")
	if err := os.WriteFile(bad, []byte("node: {name: h1}\nservces: []\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args []string
		want string
	}{
		{nil, "specify --config FILE"},
		{[]string{"--config", "/no/such"}, "no such file"},
		{[]string{"--config", bad}, "bad.yaml: line 2: unknown field \"servces\""},
		{[]string{"run"}, "specify --name and --port"},
		{[]string{"run", "--name", "web"}, "specify --name and --port"},
		{[]string{"run", "--name", "web", "--ns", "my_shop", "--port", "80"}, "is not a DNS label"},
		{[]string{"run", "--name", "web", "--port", "x"}, "--port x"},
		{[]string{"run", "--name", "web", "--port", "80", "--port", "81"}, "each port needs a unique name"},
		{[]string{"run", "--name", "web", "--port", "80", "--meta", "x"}, "use the form key=value"},
		{[]string{"run", "--name", "web", "--port", "80", "--check", "exec:"}, "names no program"},
		{[]string{"run", "--name", "web", "--port", "80", "--check", "smoke"}, "use http:/path, https:/path, tcp"},
		{[]string{"run", "--name", "web", "--port", "80", "--check", "{htp: /}"}, `unknown field "htp"`},
		{[]string{"run", "--name", "web", "--port", "80", "--check", "container:web"}, "muster agent --docker"},
		{[]string{"run", "--name", "web", "--port", "80", "--worker"}, "--worker and --port cannot be used together"},
		{[]string{"run", "--name", "web", "--port", "80", "--check", "http:x"}, "use the form http:/path"},
		{[]string{"run", "--name", "web", "--port", "80", "--check", "ttl:x"}, "use the form ttl:10s"},
		{[]string{"run", "--name", "web", "--port", "80", "--ttl", "1ms"}, "lease.ttl"},
		{[]string{"run", "--name", "web", "--port", "80", "--api-http", "0.0.0.0:1"}, "not a loopback address"},
		{[]string{"run", "--name", "web", "--port", "80", "./web"}, "put -- before the command"},
		{[]string{"run", "--name", "web", "--port", "80", "--log-level", "loud"}, "expected debug, info, warn or error"},
		{[]string{"run", "--name", "web", "--port", "80", "--cacert", "/no/such"}, "store.tls: open /no/such"},
		{[]string{"run", "--name", "web", "--port", "80", "--user", "x", "--password-file", "/no/such"}, "password_file"},
	} {
		cmd := Command()
		cmd.SilenceErrors, cmd.SilenceUsage = true, true
		cmd.SetArgs(append([]string{}, c.args...))
		cmd.SetOut(io.Discard)
		cmd.SetErr(io.Discard)
		if err := cmd.ExecuteContext(ctx); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v: got %v, want …%s…", c.args, err, c.want)
		}
	}
}

func TestRunFlagsMakeAConfiguration(t *testing.T) {
	f := runFlags{
		name: "web", ports: []string{"http=8080", "dns=53/udp"}, tags: []string{"v2"}, meta: []string{"a=b=c"}, node: "h1", addr: "10.0.0.1",
		checks: []string{"http:/healthz", "http://127.0.0.1:9/x", "tcp", "tcp:http", "tcp:h:1", "ttl:10s"}, delay: time.Second, interval: time.Second,
	}
	cfg, err := f.config()
	if err != nil {
		t.Fatal(err)
	}
	s := cfg.Services[0]
	if s.Ports["dns"] != (lib.Port{Number: 53, Proto: "udp"}) || s.Meta["a"] != "b=c" || cfg.API.HTTP != "127.0.0.1:0" || *cfg.Drain.Delay != time.Second {
		t.Fatalf("got %+v", cfg)
	}
	var got []string
	for _, c := range s.Checks {
		got = append(got, fmt.Sprintf("%s|%s|%v", c.HTTP, c.TCP, c.TTL))
	}
	want := "[/healthz||0s http://127.0.0.1:9/x||0s |tcp|0s |http|0s |h:1|0s ||10s]"
	if fmt.Sprint(got) != want {
		t.Fatalf("got  %v\nwant %s", got, want)
	}
}

func TestZeroValuesAndUpperCaseAreAccepted(t *testing.T) {
	f := runFlags{
		name: "Web", ports: []string{"HTTP=8080"}, node: "H1", addr: "10.0.0.1",
		checks: []string{"HTTP:/healthz", "ttl:10"}, zero: registry.Zeros{Priority: true},
	}
	cfg, err := f.config()
	if err == nil {
		err = errors.Join(cfg.Normalize(), cfg.Validate())
	}
	if s := cfg.Services[0]; err != nil || s.Name != "web" || s.ID != "h1-web" || !s.Zero.Priority || s.Checks[0].HTTP != "/healthz" || s.Checks[1].TTL != 10*time.Second {
		t.Errorf("%+v, %v", cfg, err)
	}
}

func TestHelpShowsExamples(t *testing.T) {
	for _, args := range [][]string{{"--help"}, {"run", "--help"}} {
		var out bytes.Buffer
		cmd := Command()
		cmd.SetArgs(args)
		cmd.SetOut(&out)
		if err := cmd.Execute(); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(out.String(), "Examples:") || !strings.Contains(out.String(), "--check http:/healthz -- ./web") {
			t.Errorf("%v:\n%s", args, out.String())
		}
	}
}

func TestRunAcceptsBothSpellingsOfTheNamespace(t *testing.T) {
	for _, flag := range []string{"--ns", "--namespace"} {
		cmd := runCommand()
		if err := cmd.ParseFlags([]string{flag, "shop"}); err != nil || cmd.Flag("ns").Value.String() != "shop" {
			t.Errorf("%s: %v", flag, err)
		}
	}
}

func TestChecksFindAPortWithTwoNames(t *testing.T) {
	for second, valid := range map[string]bool{"grpc=9090": true, "grpc=9091": false} {
		f := runFlags{name: "web", ports: []string{"api=9090", second}, node: "h1", addr: "10.0.0.1"}
		f.checks = []string{"tcp", "http:/"}
		cfg, err := f.config()
		if err == nil {
			err = errors.Join(cfg.Normalize(), cfg.Validate())
		}
		if (err == nil) != valid {
			t.Errorf("with the second port %s: %v", second, err)
		}
	}
}
