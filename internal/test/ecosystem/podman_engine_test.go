package ecosystem

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

type fields = map[string]any

// A podman is a private `podman system service` process behind a proxy. The real Podman creates,
// lists, inspects and removes the containers. The proxy simulates running containers, because some
// build machines cannot start any. The proxy also drops and repeats events.
type podman struct {
	t      *testing.T
	direct *http.Transport
	proxy  *httptest.Server

	mu      sync.Mutex
	states  map[string]fields // simulated container states, by ID
	streams map[chan fields]bool
	past    []fields
	faults  *rand.Rand // if nil, every event is delivered once
	away    bool
}

func startPodman(t *testing.T) *podman {
	path := prereq.Program(t, "podman")
	prereq.Root(t)                             // rootless Podman leaves a process behind
	dir, err := os.MkdirTemp("/tmp", "podman") //nolint:usetesting // Podman refuses long paths
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	socket := filepath.Join(dir, "socket")
	conf := write(t, dir, "containers.conf", "[engine]\nlock_type='file'\nevents_logger='file'\ncgroup_manager='cgroupfs'\n")
	launch(t, dir, []string{"CONTAINERS_CONF=" + conf, "HOME=" + dir}, path, "--root="+dir+"/root", "--runroot="+dir+"/run", "--tmpdir="+dir+"/tmp",
		"--network-config-dir="+dir+"/net", "--storage-driver=vfs", "system", "service", "--time=0", "unix://"+socket)
	p := &podman{t: t, states: map[string]fields{}, streams: map[chan fields]bool{}}
	p.direct = &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", socket) }}
	waitUntil(t, time.Minute, "Podman listens", func() bool {
		conn, err := net.Dial("unix", socket)
		return err == nil && conn.Close() == nil
	})
	// Import an empty tar file as the image.
	p.call("POST", "/libpod/images/import?reference=localhost/empty", make([]byte, 1024))
	p.proxy = httptest.NewServer(p)
	t.Cleanup(p.proxy.Close)
	return p
}

func (p *podman) call(method, path string, body []byte) (answer fields) {
	p.t.Helper()
	q, _ := http.NewRequestWithContext(p.t.Context(), method, "http://podman/v4.0.0"+path, bytes.NewReader(body))
	r, err := p.direct.RoundTrip(q)
	if err != nil {
		p.t.Fatal(err)
	}
	defer r.Body.Close()
	json.NewDecoder(r.Body).Decode(&answer)
	if r.StatusCode >= 300 {
		p.t.Fatalf("%s %s: %v", method, path, answer)
	}
	return answer
}

// create creates a container. published maps container ports to host ports.
func (p *podman) create(name string, labels map[string]string, published map[int]int) (id string) {
	bindings := fields{}
	for own, host := range published {
		bindings[fmt.Sprint(own, "/tcp")] = []fields{{"HostPort": fmt.Sprint(host)}}
	}
	body, _ := json.Marshal(fields{"Image": "localhost/empty", "Cmd": []string{"none"}, "Labels": labels, "HostConfig": fields{"PortBindings": bindings}})
	return p.call("POST", "/containers/create?name="+name, body)["Id"].(string)
}

func (p *podman) locked(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
}

// simulate simulates a container event: "start", "die", "kill" with a signal, or "health_status"
// with a status.
func (p *podman) simulate(id, action, detail string) {
	attributes := fields{}
	p.locked(func() {
		switch action {
		case "start":
			p.states[id] = fields{"Status": "running", "Running": true, "StartedAt": time.Now()}
		case "die":
			delete(p.states, id)
		case "kill":
			attributes["signal"] = detail
		case "health_status":
			p.states[id]["Health"], action = fields{"Status": detail}, action+": "+detail
		}
	})
	p.emit(fields{"Type": "container", "Action": action, "timeNano": time.Now().UnixNano(), "Actor": fields{"ID": id, "Attributes": attributes}})
}

func (p *podman) emit(event fields) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.past = append(p.past, event)
	sent := []fields{event}
	// Inject a fault: drop the event, or deliver it together with random earlier events.
	if p.faults != nil {
		sent = []fields{event, p.past[p.faults.IntN(len(p.past))], event}[:p.faults.IntN(4)]
	}
	for stream := range p.streams {
		for _, e := range sent {
			stream <- e
		}
	}
}

func (p *podman) ServeHTTP(w http.ResponseWriter, q *http.Request) {
	var away bool
	p.locked(func() { away = p.away })
	q = q.Clone(q.Context())
	q.URL.Scheme, q.URL.Host = "http", "podman"
	switch {
	case q.Method != http.MethodGet && q.Method != http.MethodHead:
		p.t.Errorf("the agent sent %s %s", q.Method, q.URL)
	case away:
		http.Error(w, "the engine is away", http.StatusBadGateway)
	case strings.HasSuffix(q.URL.Path, "/events"):
		p.events(w, q)
	default:
		(&httputil.ReverseProxy{
			Transport: p.direct, ModifyResponse: p.overlay, Rewrite: func(r *httputil.ProxyRequest) { r.Out.URL.RawQuery = "all=1" },
		}).ServeHTTP(w, q)
	}
}

// overlay adds the simulated states to Podman's list and inspect responses.
func (p *podman) overlay(r *http.Response) error {
	if r.StatusCode != http.StatusOK || !strings.HasSuffix(r.Request.URL.Path, "/json") {
		return nil
	}
	defer r.Body.Close()
	var answer any
	if err := json.NewDecoder(r.Body).Decode(&answer); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	state := func(container any) fields { return p.states[container.(fields)["Id"].(string)] }
	if list, ok := answer.([]any); ok {
		answer = slices.DeleteFunc(list, func(c any) bool { return state(c) == nil })
	} else if state(answer) != nil {
		answer.(fields)["State"] = state(answer)
	}
	body, err := json.Marshal(answer)
	r.Body = io.NopCloser(bytes.NewReader(body))
	r.Header.Del("Content-Length")
	return err
}

// events merges Podman's events with the simulated ones.
func (p *podman) events(w http.ResponseWriter, q *http.Request) {
	stream := make(chan fields, 1<<14)
	p.locked(func() { p.streams[stream] = true })
	defer p.locked(func() { delete(p.streams, stream) })
	go func() {
		r, err := p.direct.RoundTrip(q)
		if err != nil {
			return
		}
		defer r.Body.Close()
		for dec := json.NewDecoder(r.Body); ; {
			var event fields
			dec.UseNumber()
			if dec.Decode(&event) != nil {
				return
			}
			p.emit(event)
		}
	}()
	w.Header().Set("Content-Type", "application/json")
	for {
		w.(http.Flusher).Flush()
		select {
		case event := <-stream:
			json.NewEncoder(w).Encode(event)
		case <-q.Context().Done():
			return
		}
	}
}
