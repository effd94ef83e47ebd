package programs

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/sdk"
)

const (
	// programEnv makes the test binary run programs. Its arguments are their name and number.
	programEnv = "MUSTERTEST_PROGRAMS"
	timeout    = time.Minute
)

// muster is the path of the binary under test.
var muster string

func TestMain(m *testing.M) {
	if os.Getenv(programEnv) == "" {
		flag.Parse()
		os.Exit(cluster.Suite{M: m, Binary: &muster}.Run())
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var all sync.WaitGroup
	for i := range must(strconv.Atoi(os.Args[2])) {
		ready := make(chan struct{})
		all.Go(func() { runProgram(ctx, fmt.Sprint(os.Args[1], "-", i), ready) })
		<-ready
	}
	fmt.Println("announced")
	all.Wait()
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return v
}

// runProgram announces an instance with a client of its own. The beginning of id selects its habits.
func runProgram(stopping context.Context, id string, ready chan<- struct{}) {
	ctx := context.WithoutCancel(stopping)
	c := must(sdk.Open(ctx, must(sdk.ConfigFromEnv())))
	defer c.Close()
	self := discovery.Instance{ID: id, Svc: "web", Endpoints: []discovery.Endpoint{{Addr: "127.0.0.1", Port: 80}}}
	var a *discovery.Announcement
	if strings.HasPrefix(id, "leader") {
		l := must(election.New(must(sdk.NewSession(ctx, c)), id).Campaign(ctx, []byte(id)))
		a = must(discovery.AnnounceLeader(ctx, l, self))
	} else {
		a = must(discovery.Announce(ctx, c, self))
	}
	close(ready)

	if strings.HasPrefix(id, "busy") { // it dies with unread replies
		for range 4 {
			go func() {
				for stopping.Err() == nil {
					c.Get(ctx, "a")
				}
			}()
		}
	}
	if !strings.HasPrefix(id, "brief") {
		<-stopping.Done()
	}
	if strings.HasPrefix(id, "tidy") {
		a.Close(ctx)
	}
}

// start runs a command until the test ends.
func start(t *testing.T, name string, env []string, command ...string) *cluster.Daemon {
	t.Helper()
	d := cluster.NewDaemon(name)
	d.WorkDir = t.TempDir()
	d.Env = append([]string{"HOME=" + d.WorkDir}, env...)
	d.Attach(t)
	if err := d.Exec(command...); err != nil {
		t.Fatal(err)
	}
	return d
}

// startPrograms starts a process with n programs, named NAME-0 and so on. enter precedes the command.
func startPrograms(t *testing.T, name string, n int, env []string, enter ...string) *cluster.Daemon {
	t.Helper()
	command := slices.Concat(enter, []string{must(os.Executable()), name, strconv.Itoa(n)})
	d := start(t, name, append([]string{programEnv + "=1"}, env...), command...)
	d.Await(t, timeout+time.Duration(n)*time.Second/4, "announced")
	return d
}

func at(endpoint string) []string { return []string{"MUSTER_ENDPOINTS=" + endpoint} }

// startAgent starts an agent whose etcd endpoint is listen.
func startAgent(t *testing.T, name, listen string, enter []string, flags ...string) *cluster.Daemon {
	t.Helper()
	return start(t, name, nil, slices.Concat(enter, []string{
		muster, "agent", "--data-dir=data", "--node-name=" + name, "--etcd-listen=" + listen,
		"--dns-listen=", "--http-listen=",
	}, flags)...)
}

// An observer follows the instances and the marks on their leases.
type observer struct {
	*sdk.Client

	mu        sync.Mutex
	ids       map[int64]string
	suspected map[string]time.Time // when each instance was first marked
	removed   []string
}

func observe(t *testing.T, cfg sdk.Config) *observer {
	o := &observer{Client: must(sdk.Open(t.Context(), cfg)), ids: map[int64]string{}}
	o.suspected = map[string]time.Time{}
	var watching sync.WaitGroup
	t.Cleanup(func() { watching.Wait(); o.Close() })
	watching.Go(func() {
		for batch := range o.Watch(t.Context(), "/muster/v1/", sdk.WithPrefix(), sdk.WithRev(1)) {
			for _, e := range batch.Events {
				o.record(e)
			}
		}
	})
	return o
}

func (o *observer) record(e sdk.Event) {
	o.mu.Lock()
	defer o.mu.Unlock()
	key := string(e.KV.Key)
	lease, isMark := registry.ParseSuspect(key)
	switch id := o.ids[lease]; {
	case isMark && o.suspected[id].IsZero():
		o.suspected[id] = time.Now()
	case !strings.HasPrefix(key, keyspace.Instances):
	case e.Type == sdk.Delete:
		o.removed = append(o.removed, path.Base(key))
	default:
		o.ids[e.KV.Lease] = path.Base(key)
	}
}

// await waits until n instances whose IDs have the prefix have been marked. It returns the time of the
// last mark.
func (o *observer) await(t *testing.T, prefix string, n int) (last time.Time) {
	t.Helper()
	cluster.Eventually(t, timeout, 20*time.Millisecond, prefix+" becomes suspect", func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		found := 0
		for id, when := range o.suspected {
			if strings.HasPrefix(id, prefix) {
				found++
				if when.After(last) {
					last = when
				}
			}
		}
		return found >= n
	})
	return last
}

// wantSpared fails the test if an instance whose ID has the prefix was ever marked or removed.
func (o *observer) wantSpared(t *testing.T, prefix string) {
	t.Helper()
	o.mu.Lock()
	defer o.mu.Unlock()
	out := slices.Clone(o.removed)
	for id := range o.suspected {
		out = append(out, id)
	}
	out = slices.DeleteFunc(out, func(id string) bool { return !strings.HasPrefix(id, prefix) })
	if len(out) > 0 {
		t.Errorf("%d healthy instances were suspected or removed, such as %v", len(out), out[:min(len(out), 10)])
	}
}

// awaitInstances waits until n instances are registered.
func (o *observer) awaitInstances(t *testing.T, n int) {
	t.Helper()
	cluster.Eventually(t, timeout, 20*time.Millisecond, "the instances are registered", func() bool {
		o.mu.Lock()
		defer o.mu.Unlock()
		return len(o.ids) >= n
	})
}
