package clients

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
)

// recoveryTime is long enough for a lease to expire after a restart or a restore has reset its TTL.
const recoveryTime = 45 * time.Second

// exampleRig runs examples against one cluster.
type exampleRig struct {
	t              *testing.T
	bin, endpoints string
	http           string // the HTTP address of a member or the agent
	admin          *clientv3.Client

	down     bool               // the cluster has no quorum
	services []*harness.Process // processes that must run until the test stops them
	balancer *harness.Process
	readers  []*harness.Process // the readers of the published setting
	names    int
	totalDir string // where the HTTP workers keep their total
	total    int    // the expected sum of the HTTP workers' items
}

// An exampleCheck verifies that a running example still works. It waits until the example produces
// new evidence of that.
type exampleCheck func()

// examples maps an example's name to a function that starts it.
type examples map[string]func(*exampleRig) exampleCheck

// exampleServices are the examples that keep running. They are checked after every event, such as
// an outage or a restore.
var exampleServices = examples{
	"balance":  (*exampleRig).balance,
	"config":   (*exampleRig).config,
	"cron":     (*exampleRig).cron,
	"election": (*exampleRig).election,
	"lock":     (*exampleRig).lock,
	"monitor":  (*exampleRig).monitor,
	"publish":  (*exampleRig).publish,
	"workers":  (*exampleRig).workers,
}

// exampleCommands are the examples that exit when they are done. The test starts them before an
// event such as an outage, and checks afterwards that they succeed.
var exampleCommands = examples{
	"fencing":      (*exampleRig).fencing,
	"http-recipes": (*exampleRig).httpRecipes,
	"rolling":      (*exampleRig).rolling,
}

func (r *exampleRig) launch(all examples) (checks []exampleCheck) {
	for _, name := range slices.Sorted(maps.Keys(all)) {
		checks = append(checks, all[name](r))
	}
	return checks
}

func (r *exampleRig) verify(event string, checks []exampleCheck) {
	r.t.Logf("checking the examples after %s", event)
	began := time.Now()
	for _, check := range checks {
		check()
	}
	r.t.Logf("all examples work %v after %s", time.Since(began).Round(time.Second), event)
}

// unique returns a name that is neither equal to nor a prefix of an earlier one.
func (r *exampleRig) unique(kind string) string {
	r.names++
	return fmt.Sprintf("%s-%03d", kind, r.names)
}

func (r *exampleRig) command(example string, args ...string) *harness.Process {
	args = append([]string{"--endpoints", r.endpoints}, args...)
	p := harness.Start(r.t, program.NewOutput(), "", nil, filepath.Join(r.bin, example), args...)
	r.t.Cleanup(func() { harness.RequireNoTrace(r.t, example, p.Log()) })
	return p
}

func (r *exampleRig) service(example string, args ...string) *harness.Process {
	p := r.command(example, args...)
	r.services = append(r.services, p)
	return p
}

func (r *exampleRig) requireSuccess(p *harness.Process) {
	r.t.Helper()
	if state := p.Wait(r.t, recoveryTime); !state.Success() {
		r.t.Errorf("%v ended with %v:\n%s", p.Cmd.Args, state, harness.Tail(p.Log()))
	}
}

// await waits until the function met returns true. The test fails if one of the processes exits
// first.
func (r *exampleRig) await(what string, met func() bool, processes ...*harness.Process) {
	r.t.Helper()
	for deadline := time.Now().Add(recoveryTime); ; harness.Pause(50 * time.Millisecond) {
		ended := slices.ContainsFunc(processes, (*harness.Process).Ended)
		if !ended && met() {
			return
		}
		if ended || time.Now().After(deadline) {
			r.t.Errorf("timed out waiting for %s", what)
			for _, p := range processes {
				r.t.Logf("%v (ended: %v):\n%s", p.Cmd.Args, p.Ended(), harness.Tail(p.Log()))
			}
			return
		}
	}
}

// AwaitOutput calls the function trigger, unless it is nil. It then waits until one of the
// processes prints a new occurrence of the given text.
func (r *exampleRig) awaitOutput(text string, trigger func(), processes ...*harness.Process) {
	r.t.Helper()
	count := func() (n int) {
		for _, p := range processes {
			n += strings.Count(p.Log(), text)
		}
		return n
	}
	before := count()
	if trigger != nil {
		trigger()
	}
	r.await(fmt.Sprintf("the output %q", text), func() bool { return count() > before }, processes...)
}

func (r *exampleRig) balance() exampleCheck {
	addr := harness.FreePort(r.t)
	server := r.service("balance", "--serve", addr)
	if r.balancer == nil {
		r.await("the registration", func() bool { return strings.Contains(server.Log(), "is registered") }, server)
		r.balancer = r.service("balance")
	}
	failures := regexp.MustCompile(`.*, [1-9]\d* failed`)
	return func() {
		r.await("the registration of "+addr, func() bool {
			found := harness.RunProgram(r.t, nil, "", harness.Muster, "ctl", "--endpoints",
				r.admin.Endpoints()[0], "service", "show", "hello")
			_, port, _ := strings.Cut(addr, ":")
			return strings.Contains(found.Stdout, port)
		}, server)
		r.awaitOutput(addr+":", nil, r.balancer, server)
		if line := failures.FindString(r.balancer.Log()); line != "" {
			r.t.Errorf("requests failed: %s", line)
		}
	}
}

func (r *exampleRig) config() exampleCheck {
	prefix := r.unique("config") + "/"
	p := r.service("config", "--prefix", prefix)
	return func() {
		greeting := r.unique("hello")
		r.awaitOutput("Greeting:"+greeting, func() { harness.Put(r.t, r.admin, prefix+"greeting", greeting) }, p)
	}
}

func (r *exampleRig) cron() exampleCheck {
	args := []string{"--name", r.unique("cron"), "--every", "1s", "--", "echo", "the job ran"}
	a, b := r.service("cron", args...), r.service("cron", args...)
	return func() { r.awaitOutput("the job ran", nil, a, b) }
}

func (r *exampleRig) election() exampleCheck {
	name := r.unique("election")
	a, b := r.service("election", "--name", name, "--id", "a"), r.service("election", "--name", name, "--id", "b")
	return func() {
		r.await("two candidates",
			func() bool { return len(harness.Get(r.t, r.admin, name+"/", clientv3.WithPrefix()).Kvs) == 2 }, a, b)
		r.awaitOutput("working", nil, a, b)
	}
}

func (r *exampleRig) lock() exampleCheck {
	p := r.service("lock", "--rounds", "1000000000")
	return func() { r.awaitOutput("counter is", nil, p) }
}

func (r *exampleRig) monitor() exampleCheck {
	name := r.unique("group")
	p := r.service("monitor", "--name", name, "--join", "resident")
	return func() {
		guest := r.unique("guest")
		var visitor *harness.Process
		r.awaitOutput(guest+" has joined", func() { visitor = r.command("monitor", "--name", name, "--join", guest) }, p)
		r.awaitOutput(guest+" has left", func() { visitor.Signal(r.t, syscall.SIGTERM) }, p)
		r.requireSuccess(visitor)
		r.await("one membership of the resident", func() bool {
			log := p.Log()
			return strings.Count(log, "resident has joined")-strings.Count(log, "resident has left") == 1
		}, p)
	}
}

func (r *exampleRig) workers() exampleCheck {
	name := r.unique("queue")
	p := r.service("workers", "--name", name)
	return func() {
		item := r.unique("item")
		r.awaitOutput(item+" (attempt", func() { r.requireSuccess(r.command("workers", "--name", name, "--put", item)) }, p)
	}
}

// fencing starts a lock holder and a second client that waits for the lock.
func (r *exampleRig) fencing() exampleCheck {
	addr := harness.FreePort(r.t)
	resource := r.command("fencing", "--serve", addr)
	holder := r.command("fencing", "--write", "http://"+addr, "--think", "3s")
	if !r.down {
		r.await("the lock", func() bool { return strings.Contains(holder.Log(), "holding the lock") }, holder)
	}
	waiter := r.command("fencing", "--write", "http://"+addr, "--think", "0s")
	return func() {
		r.requireSuccess(holder)
		r.requireSuccess(waiter)
		resource.Kill()
	}
}

// rolling starts two processes of the rolling restart example. Only one of them may restart the
// service at a time. The service stays unhealthy until the returned check runs.
func (r *exampleRig) rolling() exampleCheck {
	var healthy atomic.Bool
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(harness.Either(healthy.Load(), http.StatusOK, http.StatusServiceUnavailable))
	}))
	r.t.Cleanup(service.Close)
	args := []string{"--name", r.unique("rolling"), "--at-most", "1", "--healthy", service.URL, "--", "echo", "restarted"}
	a, b := r.command("rolling", args...), r.command("rolling", args...)
	if !r.down {
		r.await("a restart", func() bool { return strings.Contains(a.Log()+b.Log(), "restarted") }, a, b)
	}
	return func() {
		healthy.Store(true)
		for _, host := range []*harness.Process{a, b} {
			r.requireSuccess(host)
			if !strings.Contains(host.Log(), "restarted") {
				r.t.Errorf("a host succeeded without a restart:\n%s", host.Log())
			}
		}
	}
}
