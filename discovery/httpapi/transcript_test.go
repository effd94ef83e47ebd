package httpapi

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestTranscripts(t *testing.T) {
	golden.Play(t, "testdata/*.txt", func(t *testing.T) func(string) string {
		d := &dialogue{t: t, m: &member{Client: membertest.Open(t).Client(t)}, mux: http.NewServeMux(), open: map[string]*call{}}
		d.m.api = New(d.m.config())
		must.Do(d.t, d.m.api.Mount(func(pattern string, h http.Handler) error { d.mux.Handle(pattern, h); return nil }))
		var err error
		d.m.cat, err = catalog.Open(t.Context(), catalog.Config{
			Client: d.m.Client, MaxAge: 5 * time.Minute, PingInterval: time.Hour, OnChange: func(ch catalog.Change) { d.m.changed(ch) },
		})
		must.Do(d.t, err)
		t.Cleanup(func() { d.m.cat.Close() })
		// Start at a fixed simulated time, however long the startup took.
		<-time.After(time.Until(time.Date(2000, 1, 1, 0, 0, 20, 0, time.UTC)))
		return d.step
	})
}

// dialogue holds a member and its open requests during a transcript.
type dialogue struct {
	t    *testing.T
	m    *member
	mux  *http.ServeMux
	open map[string]*call
}

// step runs one step of a transcript, and returns the output that all open requests received during
// that step. A step that begins with a prefix such as "a:" gives its request the name a.
func (d *dialogue) step(step string) (out string) {
	ctx, over := d.t.Context(), time.After(11*time.Millisecond)
	snap := d.m.Snapshot()
	switch verb, rest, _ := strings.Cut(step, " "); {
	case strings.HasSuffix(verb, ":"):
		d.request(verb, rest)
	case verb == strings.ToUpper(verb):
		d.request("", step)
	case verb == "close":
		d.open[rest+":"].end()
	case verb == "set":
		name, value, _ := strings.Cut(rest, " ")
		d.m.set(name, value)
	case verb == "mark":
		d.m.marked = snap
	case verb == "links":
		d.m.cat.FollowLinks()
	case verb == "compact":
		must.Do(d.t, d.m.Compact(ctx, d.m.cat.Snapshot().Rev()))
	case verb == "leases":
		ids, err := d.m.Leases(ctx)
		must.Do(d.t, err)
		out = fmt.Sprintf("%x\n", slices.Sorted(slices.Values(ids)))
	case verb == "stored":
		r, err := d.m.Client.Get(ctx, registry.Prefix+rest, sdk.WithPrefix())
		must.Do(d.t, err)
		for _, kv := range r.KVs {
			out += fmt.Sprintf("%s rev %d lease %x %s\n", kv.Key, kv.ModRevision, kv.Lease, milliseconds.ReplaceAll(kv.Value, []byte("${1}…")))
		}
	default:
		if rev := golden.Write(d.t, d.m.Client, step); rev > 0 {
			must.Do(d.t, d.m.cat.Await(ctx, rev))
			out = fmt.Sprintln("rev", rev)
		}
	}
	<-over
	synctest.Wait()
	for _, name := range slices.Sorted(maps.Keys(d.open)) {
		for line := range strings.Lines(d.open[name].take()) {
			out += name + " " + line
		}
	}
	if once := d.open[""]; once != nil {
		once.end()
		delete(d.open, "")
		synctest.Wait()
	}
	out = taggedID.ReplaceAllStringFunc(out, func(id string) string {
		p, _ := parsePosition(id)
		return position{rev: p.rev}.String()
	})
	return usual.Replace(strings.ReplaceAll(out, `"`, ""))
}

// taggedID matches ETags and the IDs of incomplete events. Both are derived from a hash of the
// history ID, so they vary between runs.
var taggedID = regexp.MustCompile(`\b9\d{13}`)

var milliseconds = regexp.MustCompile(`(_ms":"?\d+)\d{3}`)

// usual shortens responses by removing the text that most of them share.
var usual = strings.NewReplacer(
	"service:web,namespace:default,", "", "status:PASSING,serving:true,", "", "endpoints:[{addr:10.0.0.1,port:80}],", "",
	",weight:100,warn_weight:10,priority:10", "", " Content-Type=application/json", "", "__meta_muster_", "_",
	"Cache-Control=no-store Content-Type=text/event-stream X-Accel-Buffering=no", "stream",
)

// request sends the request that line describes: "METHOD PATH", followed by a body or by a header
// as NAME=VALUE. The pseudo-method FOLLOW requests a stream.
func (d *dialogue) request(name, line string) {
	method, rest, _ := strings.Cut(line, " ")
	path, rest, _ := strings.Cut(rest, " ")
	ctx, end := context.WithCancel(context.WithValue(d.t.Context(), callerKey{}, true))
	q := httptest.NewRequestWithContext(ctx, method, "/v1/"+path, strings.NewReader(rest))
	if method == "FOLLOW" {
		q.Method = http.MethodGet
		q.Header.Set("Accept", "text/event-stream")
	}
	if header, value, ok := strings.Cut(rest, "="); ok {
		if rev, ok := strings.CutPrefix(value, `"`); ok && header == "If-None-Match" && d.m.History() != "" {
			p, _ := parsePosition(strings.TrimSuffix(rev, `"`))
			value = `"` + position{p.rev, hashHistory(d.m.History())}.String() + `"`
		}
		q.Header.Set(header, value)
	}
	c := &call{ResponseRecorder: httptest.NewRecorder(), end: end, slow: func() bool { return d.m.fault("slow")+":" == name && ctx.Err() == nil }}
	d.open[name] = c
	go func() {
		d.mux.ServeHTTP(c, q)
		if c.begun {
			c.Body.WriteString("ended\n")
		}
		c.Flush()
	}()
}

// A call is the simulated connection of one request. Its client receives only output that was
// flushed. After the transcript step "set slow NAME", the client receives nothing.
type call struct {
	*httptest.ResponseRecorder
	end   func()
	slow  func() bool
	begun bool

	mu   sync.Mutex // guards sent
	sent string
}

func (c *call) Flush() {
	for c.slow() {
		<-time.After(time.Millisecond)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	header := c.Result().Header
	if !c.begun {
		c.begun, c.sent = true, fmt.Sprint(c.Code, " ")
		for _, name := range slices.Sorted(maps.Keys(header)) {
			c.sent += name + "=" + header.Get(name) + " "
		}
	}
	for event := range strings.SplitSeq(strings.TrimSuffix(c.Body.String(), "\n\n"), "\n\n") {
		c.sent += strings.ReplaceAll(event, "\n", " ") + "\n"
	}
	c.Body.Reset()
}

func (c *call) take() (sent string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sent, c.sent = c.sent, ""
	return sent
}
