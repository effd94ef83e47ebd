package ctl

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// testTimeout limits how long a test waits for an expected event.
const testTimeout = 20 * time.Second

// The running type represents a command that has not exited yet.
type running struct {
	t         *testing.T
	interrupt context.CancelFunc
	out, err  *screen
	code      chan int
}

func start(t *testing.T, endpoint string, in io.Reader, args ...string) *running {
	t.Helper()
	return startCommand(t, Etcdctl(), endpoint, in, args...)
}

func startCommand(t *testing.T, cmd *cobra.Command, endpoint string, in io.Reader, args ...string) *running {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	r := &running{t: t, interrupt: cancel, out: newScreen(), err: newScreen(), code: make(chan int, 1)}
	args = append([]string{"--endpoints", endpoint}, args...)
	go func() { r.code <- executeCommand(ctx, cmd, args, in, r.out, r.err) }()
	t.Cleanup(cancel)
	return r
}

// wait waits for the command to exit and returns its exit code.
func (r *running) wait() int {
	r.t.Helper()
	select {
	case code := <-r.code:
		return code
	case <-time.After(testTimeout):
		r.t.Fatalf("command hasn't ended; it printed %q and %q", r.out, r.err)
		return 0
	}
}

// awaitOutput waits until the output contains text.
func (r *running) awaitOutput(text string) {
	r.t.Helper()
	if !r.out.wait(text) {
		r.t.Fatalf("output is %q, stderr %q; want %q in it", r.out, r.err, text)
	}
}

// A screen is an output buffer. A test can wait until it contains a given text.
type screen struct {
	mu      sync.Mutex
	text    strings.Builder
	changed chan struct{}
}

func newScreen() *screen { return &screen{changed: make(chan struct{})} }

func (s *screen) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.changed)
	s.changed = make(chan struct{})
	return s.text.Write(p)
}

func (s *screen) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.String()
}

func (s *screen) wait(text string) bool {
	timeout := time.After(testTimeout)
	for {
		s.mu.Lock()
		found, changed := strings.Contains(s.text.String(), text), s.changed
		s.mu.Unlock()
		if found {
			return true
		}
		select {
		case <-changed:
		case <-timeout:
			return false
		}
	}
}

func TestWithAServer(t *testing.T) {
	cluster := mustertest.Start(t, 1)
	endpoint, client := cluster.Endpoints()[0], cluster.Client()
	empty := strings.NewReader("")
	put := func(t *testing.T, key, value string) {
		t.Helper()
		if _, err := client.Put(t.Context(), key, []byte(value)); err != nil {
			t.Fatal(err)
		}
	}
	nothingLeft := func(t *testing.T, prefix string) {
		t.Helper()
		r, err := client.Get(t.Context(), prefix, sdk.WithPrefix())
		if err != nil || r.Count != 0 {
			t.Errorf("keys under %q: %v, %v; want none", prefix, r.KVs, err)
		}
		leases, err := client.Leases(t.Context())
		if err != nil || len(leases) != 0 {
			t.Errorf("leases: %x, %v; want none", leases, err)
		}
	}

	t.Run("lock runs a command with its key and rising revision and returns its exit code", func(t *testing.T) {
		// Set the variables as if the test ran inside another lock's command.
		for _, outer := range []string{"ETCD_LOCK_KEY", "ETCD_LOCK_REV", "MUSTER_LOCK_TOKEN"} {
			t.Setenv(outer, "outer")
		}
		last := 0
		for range 2 {
			r := start(t, endpoint, strings.NewReader("input"), "lock", "l2", "--", "sh", "-c",
				"echo $ETCD_LOCK_KEY; echo rev=$ETCD_LOCK_REV; echo token=$MUSTER_LOCK_TOKEN; cat; exit 3")
			if code := r.wait(); code != 3 {
				t.Errorf("exit code %d with %q; want 3", code, r.err)
			}
			out := r.out.String()
			_, rest, _ := strings.Cut(out, "rev=")
			rev, err := strconv.Atoi(strings.SplitN(rest, "\n", 2)[0])
			if err != nil || rev <= last || strings.Contains(out, "outer") || !strings.HasPrefix(out, "l2/") || !strings.HasSuffix(out, "input") {
				t.Errorf("the command prints %q after revision %d", out, last)
			}
			last = rev
		}
		nothingLeft(t, "l2/")
	})

	t.Run("a signal ends a watch with exit code 128 plus the signal", func(t *testing.T) {
		put(t, "w0", "1")
		r := start(t, endpoint, empty, "watch", "w0", "--rev", "1")
		r.awaitOutput("PUT\nw0\n1\n")
		self, err := os.FindProcess(os.Getpid())
		if err == nil {
			err = self.Signal(syscall.SIGTERM)
		}
		if err != nil {
			t.Fatal(err)
		}
		if code := r.wait(); code != 143 || r.err.String() != "" {
			t.Errorf("exit code %d with %q; want 143 and no output", code, r.err)
		}
	})

	// The subtests above set variables and send a signal, which affects the whole process.
	slot.Parallel(t)

	t.Run("an interrupted lock is free and its lease revoked", func(t *testing.T) {
		holder := start(t, endpoint, empty, "lock", "l1")
		holder.awaitOutput("l1/")
		waiter := start(t, endpoint, empty, "lock", "l1")
		awaitKeys(t, client, "l1/", 2)
		waiter.interrupt()
		code := waiter.wait()
		if code != exitError || !strings.Contains(waiter.err.String(), "Error: context canceled\n") {
			t.Errorf("the waiter exits %d with %q", code, waiter.err)
		}
		holder.interrupt()
		if code := holder.wait(); code != 0 {
			t.Errorf("the holder exits %d with %q; want 0", code, holder.err)
		}
		nothingLeft(t, "l1/")
	})

	t.Run("lock stops its command when the key is deleted", func(t *testing.T) {
		r := start(t, endpoint, empty, "lock", "l6", "--ttl", "600", "--", "sh", "-c", "trap '' TERM; echo ready; while :; do sleep 0.1; done")
		r.awaitOutput("ready")
		start(t, endpoint, empty, "del", "l6/", "--prefix").wait()
		if code := r.wait(); code != 1 || !strings.Contains(r.err.String(), "the key was deleted") {
			t.Errorf("exit code %d with %q; want 1 and the reason", code, r.err)
		}
	})

	t.Run("an interrupt is passed on to lock's command", func(t *testing.T) {
		r := start(t, endpoint, empty, "lock", "l3", "--", "sh", "-c", "trap 'exit 9' TERM; echo ready; while :; do sleep 0.01; done")
		r.awaitOutput("ready")
		r.interrupt()
		if code := r.wait(); code != 9 {
			t.Errorf("exit code %d with %q; want 9", code, r.err)
		}
		nothingLeft(t, "l3/")
	})

	t.Run("a leader resigns when interrupted, and observers see each leader", func(t *testing.T) {
		first := start(t, endpoint, empty, "elect", "e1", "first")
		first.awaitOutput("first")
		observer := start(t, endpoint, empty, "elect", "e1", "-l")
		observer.awaitOutput("first")
		second := start(t, endpoint, empty, "elect", "e1", "second")
		awaitKeys(t, client, "e1/", 2)
		first.interrupt()
		if code := first.wait(); code != 0 {
			t.Errorf("the first leader exits %d with %q", code, first.err)
		}
		second.awaitOutput("second")
		observer.awaitOutput("second")
		observer.interrupt()
		second.interrupt()
		if a, b := observer.wait(), second.wait(); a != 0 || b != 0 {
			t.Errorf("exit codes %d and %d; want 0", a, b)
		}
		nothingLeft(t, "e1/")
	})

	t.Run("a waiter whose lease is revoked waits again", func(t *testing.T) { testRevokedWaiter(t, client, endpoint) })
	t.Run("a released permit passes to the next waiter", func(t *testing.T) { testSemaphore(t, client, endpoint) })
	t.Run("lowering a barrier releases its waiters", func(t *testing.T) { testBarrier(t, endpoint) })
	t.Run("a mirror copies existing keys and later changes", func(t *testing.T) { testMirror(t, client, endpoint) })
	t.Run("group joins and leaves are reported", func(t *testing.T) { testGroup(t, client, endpoint) })

	t.Run("keep-alive leaves the lease when interrupted and ends when it is revoked", func(t *testing.T) {
		l, err := client.Grant(t.Context(), 10*time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		id := fmt.Sprintf("%016x", l.ID)
		r := start(t, endpoint, empty, "lease", "keep-alive", id)
		r.awaitOutput("lease " + id + " keepalived with TTL(600)\n")
		r.interrupt()
		r.wait()
		if _, err := client.TimeToLive(t.Context(), l.ID, false); err != nil {
			t.Errorf("after the interrupt: %v", err)
		}
		if err := client.Revoke(t.Context(), l.ID); err != nil {
			t.Fatal(err)
		}
		r = start(t, endpoint, empty, "lease", "keep-alive", id)
		if code, want := r.wait(), "lease "+id+" expired or revoked.\n"; code != 0 || r.out.String() != want {
			t.Errorf("exit code %d, output %q; want 0 and %q", code, r.out, want)
		}
	})

	t.Run("interactive watches share a progress request", func(t *testing.T) {
		in, lines := io.Pipe()
		defer lines.Close()
		r := start(t, endpoint, in, "watch", "-i")
		fmt.Fprintln(lines, "watch i/ --prefix --prev-kv")
		fmt.Fprintln(lines, `watch "j" -- echo seen`)
		// Each watch answers once, so both exist when the second line has begun.
		fmt.Fprintln(lines, "progress")
		r.awaitOutput("\nprogress notify: ")
		put(t, "i/1", "one")
		r.awaitOutput("PUT\ni/1\none\n")
		put(t, "j", "two")
		r.awaitOutput("PUT\nj\ntwo\nseen\n")
		lines.Close()
		if code := r.wait(); code != exitInput {
			t.Errorf("exit code %d at the end of input; want %d", code, exitInput)
		}
	})

	t.Run("services show the effective status of instances", func(t *testing.T) { testServices(t, client, endpoint) })

	t.Run("a watch resumes after a restart without gaps or duplicates", func(t *testing.T) {
		r := start(t, endpoint, empty, "watch", "w1", "--rev", "1")
		put(t, "w1", "one")
		r.awaitOutput("one")
		cluster.Kill(0)
		if !r.err.wait("Warning: the watch is disconnected") {
			t.Errorf("stderr is %q; want a warning", r.err)
		}
		cluster.Restart(0)
		// Reconnect with a read, which is retried. A write could fail on the old connection to the
		// killed process.
		if _, err := client.Get(t.Context(), "w1"); err != nil {
			t.Fatal(err)
		}
		put(t, "w1", "two")
		r.awaitOutput("two")
		if got, want := r.out.String(), "PUT\nw1\none\nPUT\nw1\ntwo\n"; got != want {
			t.Errorf("output is %q, want %q", got, want)
		}
		r.interrupt()
		r.wait()
	})

	t.Run("lock's command is killed before the lease can end", func(t *testing.T) {
		pidFile := filepath.Join(t.TempDir(), "pid")
		// The lock command has only a tenth of the TTL to react to a lost session. Use a TTL of 5
		// s, so that this is enough even on a slow machine.
		r := start(t, endpoint, empty, "lock", "l4", "--ttl", "5", "--", "sh", "-c", "trap '' TERM; sleep 600 & echo $! >"+pidFile+"; echo ready; wait; wait")
		r.awaitOutput("ready")
		ttl := grantedTTL(t, client)
		cluster.Pause(0)
		paused := time.Now()
		defer cluster.Resume(0)
		if code := r.wait(); code != exitError || !strings.Contains(r.err.String(), "session expired") {
			t.Errorf("exit code %d with %q", code, r.err)
		}
		if took := time.Since(paused); took > ttl {
			t.Errorf("the command lived for %v without the server; the lease lasts %v", took, ttl)
		}
		text, err := os.ReadFile(pidFile)
		if err != nil {
			t.Fatal(err)
		}
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil {
			t.Fatal(err)
		}
		if alive(pid) {
			t.Errorf("process %d, started by the command, still runs", pid)
		}
	})

	t.Run("a command stopped for a late renewal fails even if it exits with 0", func(t *testing.T) {
		r := start(t, endpoint, empty, "lock", "l5", "--ttl", "5", "--", "sh", "-c", "trap 'exit 0' TERM; echo ready; sleep 600 & wait")
		r.awaitOutput("ready")
		cluster.Pause(0)
		defer cluster.Resume(0)
		if code := r.wait(); code != exitError || !strings.Contains(r.err.String(), "session about to expire") && !strings.Contains(r.err.String(), "session expired") {
			t.Errorf("exit code %d with %q", code, r.err)
		}
	})

	// This subtest runs last, because it compacts revisions that the other subtests watch.
	t.Run("checks measure and clean up", func(t *testing.T) { testChecks(t, client, endpoint) })
}

// awaitKeys waits until there are n keys under prefix.
func awaitKeys(t *testing.T, client *sdk.Client, prefix string, n int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	keys := make(map[string]bool)
	for b, err := range client.Watch(ctx, prefix, sdk.WithPrefix(), sdk.WithRev(1)) {
		if err != nil {
			t.Fatalf("waiting for %d keys under %s: %v", n, prefix, err)
		}
		for _, e := range b.Events {
			keys[e.KV.Key] = e.Type == sdk.Put
		}
		standing := 0
		for _, there := range keys {
			if there {
				standing++
			}
		}
		if standing == n {
			return
		}
	}
}

// grantedTTL returns the TTL of the only lease.
func grantedTTL(t *testing.T, client *sdk.Client) time.Duration {
	t.Helper()
	leases, err := client.Leases(t.Context())
	if err != nil || len(leases) != 1 {
		t.Fatalf("leases: %x, %v; want one", leases, err)
	}
	l, err := client.TimeToLive(t.Context(), leases[0], false)
	if err != nil {
		t.Fatal(err)
	}
	return l.Granted
}

// alive reports whether a process is running. A zombie does not count as running.
func alive(pid int) bool {
	if p, err := os.FindProcess(pid); err != nil || p.Signal(syscall.Signal(0)) != nil {
		return false
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return false
	}
	_, state, _ := strings.Cut(string(stat), ") ")
	return !strings.HasPrefix(state, "Z")
}

func testServices(t *testing.T, client *sdk.Client, endpoint string) {
	reg := registry.New(registry.Config{Store: client})
	instance := func(svc, id string, state registry.State) registry.Instance {
		return registry.Instance{
			ID: id, Svc: svc, Node: "n1", State: state, Owner: "test",
			Endpoints: []registry.Endpoint{
				{Name: "http", Addr: "10.0.0.7", Port: 8080}, {Name: "admin", Addr: "fd00::7", Port: 9090},
			},
		}
	}
	critical := registry.Health{Status: registry.StatusCritical, Reason: "connection refused"}
	err := reg.Register(t.Context(), 0,
		registry.Registration{Instance: instance("web", "a", registry.StateUp)},
		registry.Registration{Instance: instance("web", "b", registry.StateUp), Health: &critical},
		registry.Registration{Instance: instance("web", "c", registry.StateDraining)})
	if err == nil {
		other := instance("api", "x", registry.StateUp)
		other.NS = "shop"
		err = reg.Register(t.Context(), 0, registry.Registration{Instance: other})
	}
	if err == nil {
		err = reg.PutService(t.Context(), registry.Service{NS: "shop", Name: "empty"})
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args string
		want string
	}{
		{"list", "default, web, 1, 3\nshop, api, 1, 1\nshop, empty, 0, 0\n"},
		{"list --namespace shop", "shop, api, 1, 1\nshop, empty, 0, 0\n"},
		{"show empty --namespace shop", ""},
		{
			"show web", "a, PASSING, n1, http=10.0.0.7:8080/tcp admin=[fd00::7]:9090/tcp, \n" +
				"b, CRITICAL, n1, http=10.0.0.7:8080/tcp admin=[fd00::7]:9090/tcp, connection refused\n" +
				"c, DRAINING, n1, http=10.0.0.7:8080/tcp admin=[fd00::7]:9090/tcp, \n",
		},
		{"list --namespace shop -w table", `
┌───────────┬───────┬─────────┬───────────┐
│ NAMESPACE │ NAME  │ SERVING │ INSTANCES │
├───────────┼───────┼─────────┼───────────┤
│      shop │   api │       1 │         1 │
│      shop │ empty │       0 │         0 │
└───────────┴───────┴─────────┴───────────┘
`[1:]},
	} {
		r := start(t, endpoint, strings.NewReader(""), append([]string{"service"}, strings.Fields(c.args)...)...)
		if code := r.wait(); code != 0 || r.out.String() != c.want {
			t.Errorf("service %s: exit code %d with %q, output\n%s\nwant\n%s", c.args, code, r.err, r.out, c.want)
		}
	}
	r := start(t, endpoint, strings.NewReader(""), "service", "show", "web", "-w", "json")
	r.wait()
	for _, want := range []string{`"status":"CRITICAL","serving":false`, `"reason":"connection refused"`, `"health":{`, `"record":{`} {
		if !strings.Contains(r.out.String(), want) {
			t.Errorf("json is %s; want %s in it", r.out, want)
		}
	}
}
