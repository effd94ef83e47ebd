package docker

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
)

// play applies a script to the container web. A step is a duration, an event in lower case, or a
// change in upper case.
func (h *host) play(script string) {
	for step := range strings.FieldsSeq(script) {
		delay, err := time.ParseDuration(step)
		<-time.After(delay + time.Millisecond)
		if err == nil {
			continue
		}

		switch verb, arg, _ := strings.Cut(step, "="); verb {
		case "EXIT", "OOM", "LOOP":
			h.change("web", func(b *box) {
				b.State.ExitCode, _ = strconv.Atoi(arg)
				b.State.FinishedAt, b.State.OOMKilled = time.Now().Format(time.RFC3339Nano), verb == "OOM"
				b.State.Running, b.State.Restarting, b.unlisted = verb == "LOOP", verb == "LOOP", verb != "LOOP"
				b.NetworkSettings = nil
			})
		case "REMOVE":
			h.with(func() { delete(h.boxes, "web") })
		case "RUN":
			h.play("REMOVE")
			h.change("web", nil)
		case "NOPORTS":
			h.change("web", func(b *box) { b.NetworkSettings = nil })
		case "UNREADY":
			h.change("web", func(b *box) { b.State.Health = &container.Health{Status: container.Starting} })
		case "BREAK":
			h.change("web", func(b *box) { b.broken = true })
		case "RESYNC":
			h.source.requestResync()
		case "ENGINE":
			h.with(func() { h.away = arg == "down"; h.stream.Close() })
		case "SHUTDOWN":
			h.shuttingDown.Store(true)
		case "QUIT":
			h.stop()
			h.reg.Abandon()
		case "RESUME":
			h.open(h.T)
			h.run()
		default:
			key := map[string]string{"kill": "signal", "die": "exitCode", "died": "containerExitCode"}[verb]
			actor := events.Actor{ID: "web", Attributes: map[string]string{"name": "web", key: arg}}
			actor.Attributes["muster.port"] = "80"
			var stream io.Writer
			h.with(func() { stream = h.stream })
			e := events.Message{Action: events.Action(verb), TimeNano: time.Now().UnixNano(), Actor: actor}
			if err := json.NewEncoder(stream).Encode(e); err != nil {
				h.Fatal(err)
			}
		}
	}
}

// lastRemoval returns the cause of the last change of an instance, which must be a removal.
func (h *host) lastRemoval() removal.Cause {
	synctest.Wait()
	stream, err := pb.NewWatchClient(h.client.Conn()).Watch(h.Context())
	if err != nil {
		h.Fatal(err)
	}
	stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte(keyspace.Instances), RangeEnd: []byte(keyspace.Instances + "~"), StartRevision: 1,
	}}})
	for {
		r, err := stream.Recv()
		if err != nil {
			h.Fatal(err)
		}
		if n := len(r.Events); n > 0 {
			if r.Events[n-1].Kv.Version != 0 {
				h.Fatal("the instance is still registered")
			}
			return removal.OfEvent(r.Events[n-1].Kv)
		}
	}
}

func testExits(t *testing.T, want removal.Cause, scripts map[string]string) {
	for name, script := range scripts {
		t.Run(name, func(t *testing.T) {
			withHost(t, func(h *host) {
				h.run()
				h.play("RUN start 2s " + script + " 5s")
				if got := h.lastRemoval(); got != want {
					h.Errorf("%s: got the cause %d, want %d", script, got, want)
				}
			})
		})
	}
}

func TestAFailureThatNobodyAskedForIsACrash(t *testing.T) {
	testExits(t, removal.Crashed, map[string]string{
		"out of memory":            "OOM=137 oom die=137",
		"error":                    "EXIT=1 die=1",
		"killed directly":          "EXIT=137 die=137",
		"crash loop":               "LOOP=1 die=1 1s RUN start 1s LOOP=1 die=1",
		"removed":                  "REMOVE die=1 destroy",
		"removed before its event": "REMOVE RESYNC 100ms die=1",
		"cannot be inspected":      "EXIT=1 BREAK die=1",
		"never healthy":            "EXIT=0 die=0 1s RUN UNREADY start 2s EXIT=1 die=1",
		"after a reload":           "kill=1 1s EXIT=1 die=1",
		"after an ignored stop":    "kill=15 3m RESYNC 1s EXIT=1 die=1",
		"after a restart":          "kill=15 EXIT=1 die=1 stop RUN start restart 1s EXIT=1 die=1",
		"after an engine outage":   "ENGINE=down 5s ENGINE=up 5s EXIT=1 RESYNC",
		"stream down":              "ENGINE=up EXIT=1",
		"engine down":              "ENGINE=down OOM=137 5s ENGINE=up",
		"agent down":               "QUIT EXIT=1 RESUME",
		"agent down, killed":       "QUIT EXIT=137 RESUME 100ms die=137",
		"agent down, removed":      "QUIT REMOVE RESUME 100ms die=1",
		"podman, removed":          "REMOVE died=1 remove",
		"podman, restart policy":   "EXIT=1 died=1 restart",
		"podman, after a reload":   "kill 20s EXIT=1 died=1",
	})
}

func TestARequestedOrCleanExitIsNoCrash(t *testing.T) {
	testExits(t, removal.Deregistered, map[string]string{
		"success":               "EXIT=0 die=0",
		"interrupted":           "EXIT=130 die=130",
		"terminated":            "REMOVE die=143",
		"stop":                  "kill=15 EXIT=1 die=1 stop",
		"slow stop":             "kill=15 10s kill=9 EXIT=137 die=137 stop",
		"late events":           "EXIT=137 RESYNC 100ms kill=9 die=137",
		"forced removal":        "kill=9 REMOVE die=137 destroy",
		"fatal signal":          "kill=1 EXIT=129 die=129",
		"after a crash":         "LOOP=1 die=1 RUN start 1s EXIT=0 die=0",
		"engine restart":        "ENGINE=down EXIT=137 1s ENGINE=up",
		"engine stop":           "kill=15 ENGINE=down EXIT=1 30s ENGINE=up",
		"host shutdown":         "SHUTDOWN EXIT=1 die=1",
		"agent down":            "QUIT EXIT=1 RESUME 100ms kill=15 die=1",
		"agent down, no events": "QUIT EXIT=137 RESUME",
		"podman stop":           "EXIT=137 died=137 100ms stop",
		"podman kill":           "kill EXIT=137 died=137",
		"podman restart":        "restart 10s EXIT=137 died=137",
	})
}

// changes returns the changes of instances: their states when written, and the causes of removals.
func (h *host) changes() (got string) {
	const last = keyspace.Instances + "~"
	if _, err := h.client.Put(h.Context(), last, nil); err != nil {
		h.Fatal(err)
	}
	stream, err := pb.NewWatchClient(h.client.Conn()).Watch(h.Context())
	if err != nil {
		h.Fatal(err)
	}
	stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte(keyspace.Instances), RangeEnd: []byte(last + "~"), StartRevision: 1,
	}}})
	for {
		r, err := stream.Recv()
		if err != nil {
			h.Fatal(err)
		}
		for _, e := range r.Events {
			_, ref, _ := registry.ParseKey(string(e.Kv.Key))
			in, _ := registry.DecodeInstance(ref, e.Kv.Value)
			switch {
			case string(e.Kv.Key) == last:
				return strings.TrimSpace(got)
			case e.Kv.Version != 0:
				got += strings.ToLower(in.State.String()) + " "
			case removal.OfEvent(e.Kv) == removal.Crashed:
				got += "crashed "
			default:
				got += "removed "
			}
		}
	}
}

func TestACrashAtTheStartIsReportedOnce(t *testing.T) {
	const once, stopped = "starting crashed", "RUN start 1s kill=15 1s EXIT=0 die=0 stop 1s "
	for name, c := range map[string]struct{ script, want string }{
		"an error":            {"RUN EXIT=1 start die=1", once},
		"removed at once":     {"start die=1 destroy", once},
		"podman":              {"start died=1 remove", once},
		"a late event":        {"RUN EXIT=137 start 100ms die=137", once},
		"without its ports":   {"RUN NOPORTS start EXIT=1 die=1", once},
		"removed later":       {"RUN EXIT=1 start die=1 5s rename 5s REMOVE destroy", once},
		"out of memory":       {"RUN OOM=137 start die=137 3m RESYNC 1s rename", once},
		"a crash loop":        {"RUN LOOP=1 start die=1 2s RUN LOOP=1 start die=1", once + " " + once},
		"a redeployment":      {stopped + "RUN EXIT=1 start die=1", "up draining removed " + once},
		"a restarted agent":   {"RUN EXIT=1 start die=1 2s QUIT RESUME 2s die=1", once},
		"a registered one":    {"RUN start 2s EXIT=1 die=1 2s REMOVE destroy", "up crashed"},
		"a clean exit":        {"RUN EXIT=0 start die=0", ""},
		"stopped at once":     {"RUN EXIT=1 start 100ms kill=15 die=1 stop", ""},
		"during a shutdown":   {"SHUTDOWN RUN EXIT=1 start die=1", ""},
		"ended by the engine": {"RUN start 2s ENGINE=down EXIT=1 5s ENGINE=up 5s rename", "up removed"},
	} {
		t.Run(name, func(t *testing.T) {
			withHost(t, func(h *host) {
				h.run()
				h.play("2s " + c.script + " 5s")
				if got := h.changes(); got != c.want {
					h.Errorf("%s: got %q, want %q", c.script, got, c.want)
				}
			})
		})
	}
}

func TestAnExitedContainerKeepsTheNamesOfItsServices(t *testing.T) {
	t.Parallel()
	names := func(c runningContainer) map[string]string {
		out := map[string]string{}
		for _, s := range c.services {
			out[s.ID] = s.Name
		}
		return out
	}
	running, _ := new(Config).describe(inspected(t, "SERVICE_NAME=db"), "h1")
	in, err := trimmed([]byte(`{"Name": "/box", "State": {}, "Config": {"Labels": {"SERVICE_NAME": "db"}},
		"HostConfig": {"PortBindings": {"80/tcp": [{"HostIp": "?"}], "53/udp": [{}]}}}`))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := names(new(Config).describeExited(in, "h1")), names(running); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestPodmanIsAskedAboutAStopWithoutAnEvent(t *testing.T) {
	t.Parallel()
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		fmt.Fprintf(w, `{"State": {"StoppedByUser": %v}}`, q.URL.Path == "/v4.0.0/libpod/containers/stopped/json")
	}))
	defer engine.Close()

	s := Source{cfg: Config{Host: "tcp://" + engine.Listener.Addr().String()}, transport: new(http.Transport)}
	for id, want := range map[string]bool{"stopped": true, "crashed": false} {
		if got := s.isStoppedByUser(t.Context(), id); got != want {
			t.Errorf("%s: got %v, want %v", id, got, want)
		}
	}
}
