package docker

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// A box is a container in a faultyEngine.
type box struct {
	*container.InspectResponse
	unlisted bool
	broken   bool          // inspections fail
	delay    time.Duration // delay before an inspection responds
}

// faultyEngine is a fake engine that injects faults that a real engine cannot be made to produce.
type faultyEngine struct {
	mu     sync.Mutex
	boxes  map[string]*box
	away   bool
	stream *io.PipeWriter
}

func (e *faultyEngine) RoundTrip(q *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	var delay time.Duration
	e.mu.Lock()
	switch b := e.boxes[path.Base(path.Dir(q.URL.Path))]; {
	case e.away:
		e.mu.Unlock()
		return nil, errors.New("away")
	case strings.HasSuffix(q.URL.Path, "/events"):
		defer e.mu.Unlock()
		r, stream := io.Pipe()
		e.stream = stream
		context.AfterFunc(q.Context(), func() { stream.Close() })
		return &http.Response{StatusCode: http.StatusOK, Body: r, Request: q}, nil
	case strings.HasSuffix(q.URL.Path, "/containers/json"):
		list := []container.Summary{}
		for id, b := range e.boxes {
			if !b.unlisted || (!b.State.Running && q.URL.Query().Has("all")) {
				list = append(list, container.Summary{ID: id})
			}
		}
		json.NewEncoder(w).Encode(list)
	case b == nil:
		http.Error(w, "no such container", http.StatusNotFound)
	case b.broken:
		http.Error(w, "layer is corrupt", http.StatusInternalServerError)
	default:
		delay = b.delay
		json.NewEncoder(w).Encode(b.InspectResponse)
	}
	e.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-q.Context().Done():
		return nil, q.Context().Err()
	}
	r := w.Result()
	r.Request = q
	return r, nil
}

// host is a test fixture that runs a Source with a real registrar and a real member.
type host struct {
	*testing.T
	*faultyEngine
	client *sdk.Client
	reg    *registrar.Registrar
	source *Source
	stop   func()

	leaseFile    string
	shuttingDown atomic.Bool
}

// withHost runs the function "test" on a host whose resyncs are an hour apart, so that a resync
// cannot hide a lost event.
func withHost(t *testing.T, test func(h *host)) {
	synctest.Test(t, func(t *testing.T) {
		h := &host{T: t, faultyEngine: &faultyEngine{boxes: map[string]*box{}}, client: membertest.Open(t).Client(t)}
		h.leaseFile = t.TempDir() + "/lease"
		h.open(t)
		defer func() { h.reg.Abandon() }()
		test(h)
	})
}

// open creates the registrar and the Source, as a starting agent does.
func (h *host) open(t *testing.T) {
	var err error
	cfg := registrar.Config{Node: registrar.NodeConfig{Name: "h1", Addr: "10.0.0.1"}}
	cfg.Lease.File = h.leaseFile
	h.reg, err = registrar.Open(t.Context(), cfg, registrar.Options{
		Store: registrar.NewStore(h.client),
		Probe: func(context.Context, registry.Check) probe.Result {
			return probe.Result{Status: registry.StatusPassing}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	addr := "unix://" + t.TempDir() + "/none"
	if h.source, err = New(Config{Host: addr, Resync: time.Hour}, h.reg, slog.New(slog.DiscardHandler)); err == nil {
		h.source.engine, err = client.New(client.WithHost(addr), client.WithAPIVersion("1.41"),
			client.WithHTTPClient(&http.Client{Transport: h.faultyEngine}))
	}
	if err != nil {
		t.Fatal(err)
	}
	h.source.shuttingDown = func(context.Context) bool { return h.shuttingDown.Load() }
}

func (h *host) run() {
	ctx, cancel := context.WithCancel(h.Context())
	var wg sync.WaitGroup
	wg.Go(func() { h.source.Run(ctx) })
	h.stop = func() { cancel(); wg.Wait() }
	h.Cleanup(h.stop)
}

// change edits the named container. If the container does not exist, change first creates it with
// one service of the same name.
func (h *host) change(name string, edit func(*box)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.boxes[name] == nil {
		in := inspected(h.T, "muster.port=80")
		in.ID, in.Name, in.State.StartedAt = name, "/"+name, time.Now().Format(time.RFC3339Nano)
		h.boxes[name] = &box{InspectResponse: in}
	}
	if edit != nil {
		edit(h.boxes[name])
	}
}

func (h *host) with(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
}

func (h *host) emit(name, action, signal string) {
	h.Helper()
	synctest.Wait()
	var stream *io.PipeWriter
	h.with(func() { stream = h.stream })
	e := events.Message{Action: events.Action(action), TimeNano: time.Now().UnixNano(), Actor: events.Actor{ID: name, Attributes: map[string]string{"signal": signal}}}
	if err := json.NewEncoder(stream).Encode(e); err != nil {
		h.Fatal(err)
	}
}

// after waits for the duration d. It then checks that the services' statuses match the argument
// "want". It also checks that each reported problem contains the corresponding string from the
// argument "problems".
func (h *host) after(d time.Duration, want string, problems ...string) {
	h.Helper()
	<-time.After(d)
	var got []string
	for _, service := range h.reg.Services() {
		got = append(got, service.Instance.Svc+"="+service.Status().String())
	}
	slices.Sort(got)
	if strings.Join(got, " ") != want || !slices.EqualFunc(h.source.Problems(), problems, strings.Contains) {
		h.Fatalf("got %v with problems %q; want %s with %q", got, h.source.Problems(), want, problems)
	}
}

func TestEachEventLeadsToAnInspection(t *testing.T) {
	withHost(t, func(h *host) {
		h.run()
		for _, action := range []string{
			"start", "restart", "kill", "stop", "die", "died", "destroy", "remove", "pause", "unpause", "rename", "health_status: healthy",
		} {
			h.after(time.Second, "")
			h.change("a", nil)
			h.emit("a", action, "1")
			h.after(time.Second, "a=PASSING")
			h.with(func() { delete(h.boxes, "a") })
			h.emit("a", action, "1")
		}
	})
}

func TestAHungContainerDelaysNoOther(t *testing.T) {
	withHost(t, func(h *host) {
		h.change("hung", nil)
		h.change("web", nil)
		h.run()
		h.after(time.Second, "hung=PASSING web=PASSING")
		h.change("hung", func(b *box) { b.delay = 24 * time.Hour })
		h.emit("hung", "health_status", "")
		h.change("web", func(b *box) { b.State.Running = false })
		h.emit("web", "die", "")
		h.after(time.Second, "hung=PASSING")
		h.after(engineGrace, "hung=PASSING", "container hung cannot be inspected")
		h.after(engineGrace, "", "container hung cannot be inspected")
		h.change("hung", func(b *box) { b.delay = 0 })
		h.after(callTimeout+2*retryAfter, "hung=PASSING")
	})
}

func TestABrokenContainerGetsTwoAttemptsAtTheStart(t *testing.T) {
	withHost(t, func(h *host) {
		h.change("broken", func(b *box) { b.broken = true })
		h.change("web", nil)
		if h.source.resync(h.Context()) {
			h.Fatal("resync reports success")
		}
		h.after(time.Second, "", "layer is corrupt")
		h.run()
		h.after(time.Second, "web=PASSING", "container broken cannot be inspected")
		h.change("broken", func(b *box) { b.unlisted = true })
		h.after(2*retryAfter, "web=PASSING")
	})
}

func TestAChangeDuringAnInspectionIsNotLost(t *testing.T) {
	withHost(t, func(h *host) {
		h.run()
		h.after(time.Second, "")
		h.change("a", func(b *box) { b.delay = 5 * time.Second })
		h.emit("a", "start", "")
		synctest.Wait()
		h.change("a", func(b *box) { b.delay, b.State.Running = 0, false })
		h.emit("a", "die", "")
		h.after(10*time.Second, "")
	})
}

func TestResyncRecoversFromLostEvents(t *testing.T) {
	withHost(t, func(h *host) {
		h.change("gone", nil)
		h.change("paused", nil)
		h.run()
		h.after(time.Second, "gone=PASSING paused=PASSING")
		h.change("new", nil)
		h.change("paused", func(b *box) { b.unlisted, b.State.Paused = true, true })
		h.with(func() { delete(h.boxes, "gone"); h.stream.Close() })
		h.after(2*retryAfter, "new=PASSING paused=DRAINING")
		h.change("paused", func(b *box) { b.broken = true })
		h.emit("paused", "die", "")
		h.after(time.Second, "new=PASSING")
		h.with(func() { delete(h.boxes, "new") })
		h.after(time.Hour, "")
	})
}

func TestOnlyAStopSignalSinceTheStartDrains(t *testing.T) {
	withHost(t, func(h *host) {
		timeout := 600
		h.change("a", func(b *box) { b.Config.StopSignal, b.Config.StopTimeout = "SIGQUIT", &timeout })
		h.run()
		h.after(time.Second, "a=PASSING")
		h.emit("a", "kill", "1")
		h.after(time.Second, "a=PASSING")
		for _, signal := range []string{"3", "15", "2", "9"} {
			h.emit("a", "kill", signal)
			h.after(time.Second, "a=DRAINING")
			h.change("a", func(b *box) { b.State.StartedAt = time.Now().Format(time.RFC3339Nano) })
			h.emit("a", "start", "")
			h.after(time.Second, "a=PASSING")
		}
		h.emit("a", "kill", "3")
		h.source.handleEvent(events.Message{Action: "kill", Time: 1, Actor: events.Actor{ID: "a", Attributes: map[string]string{"signal": "3"}}})
		h.after(stopGrace+590*time.Second, "a=DRAINING")
		h.source.requestResync()
		h.after(20*time.Second, "a=DRAINING")
		h.source.requestResync()
		h.after(time.Second, "a=PASSING")
	})
}

func TestTheOlderOfTwoContainersHasTheInstanceUntilItDrains(t *testing.T) {
	withHost(t, func(h *host) {
		version := func(v string) func(*box) {
			return func(b *box) {
				b.Config.Labels["muster.name"], b.Config.Labels["muster.id"], b.Config.Labels["muster.version"] = "web", "one", v
			}
		}
		h.change("old", version("1"))
		h.run()
		h.after(time.Second, "web=PASSING")
		h.change("new", version("2"))
		h.emit("new", "start", "")
		h.after(time.Second, "web=PASSING", "container new: instance default/web/")
		h.emit("old", "kill", "15")
		h.after(time.Second, "web=PASSING", "belongs to container new")
		if got := h.reg.Services()[0].Instance.Version; got != "2" {
			h.Errorf("version %s is registered, want 2", got)
		}
	})
}

func TestBadLabelsAffectOnlyTheirContainer(t *testing.T) {
	withHost(t, func(h *host) {
		h.change("a", func(b *box) { b.Config.Labels["muster.port"] = "99" })
		h.change("b", func(b *box) { b.Config.Labels["muster.ns"] = "no spaces" })
		h.change("c", nil)
		h.run()
		h.after(time.Second, "c=PASSING", "container a: ", "container b: ")
	})
}

func TestContainerChecksFollowTheEngine(t *testing.T) {
	const id = "0123456789abcdef"
	withHost(t, func(h *host) {
		check := func(want registry.Status, undecided bool, targets ...string) {
			h.Helper()
			synctest.Wait()
			for _, target := range targets {
				if got := h.source.probe(h.Context(),
					registry.Check{Target: target}); got.Status != want || got.Undecided != undecided {
					h.Fatalf("check of %s: got %+v; want %v, undecided: %v", target, got, want, undecided)
				}
			}
		}
		check(registry.StatusCritical, true, "db")
		for i, status := range []container.HealthStatus{container.Starting, container.Healthy, container.Unhealthy, container.Healthy} {
			h.change(id, func(b *box) { b.Name, b.State.Health = "/db", &container.Health{Status: status} })
			if i == 0 {
				h.run()
			}
			h.emit(id, "health_status", "")
			<-time.After(time.Second)
			want := cmp.Or(map[container.HealthStatus]registry.Status{
				container.Healthy: registry.StatusPassing,
			}[status], registry.StatusCritical)
			check(want, false, id, id[:12], "db")
		}
		check(registry.StatusCritical, false, "other")
		h.with(func() { h.away = true; h.stream.Close() })
		<-time.After(engineGrace)
		check(registry.StatusPassing, false, "db")
		h.after(10*time.Second, "", "engine at")
		check(registry.StatusCritical, false, "db", id[:12])
	})
}

func TestStoppingTheSourceChangesNothing(t *testing.T) {
	withHost(t, func(h *host) {
		h.change("a", nil)
		h.run()
		h.after(time.Second, "a=PASSING")
		h.change("a", func(b *box) { b.unlisted, b.delay = true, time.Hour })
		h.source.requestResync()
		synctest.Wait()
		h.stop()
		h.after(time.Second, "a=PASSING")
	})
}
