package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/registrytest"
)

// registered is the model's state of an instance.
type registered struct {
	id, zone, node, state string
	tags                  []string
	// The field health is the check status. The field decided is the instance's override, and the
	// field host is its host's override.
	health, decided, host string
	lease                 int64
	suspect               bool // the lease is overdue
}

func (r registered) status() string {
	switch {
	case r.decided == "maintenance", r.host == "maintenance":
		return "MAINTENANCE"
	case r.decided == "drain", r.host == "drain", r.state == "DRAINING":
		return "DRAINING"
	case r.state != "":
		return r.state
	case r.suspect && r.health != "CRITICAL":
		return "SUSPECT"
	case r.health != "":
		return r.health
	}
	return "PASSING"
}

// wanted is a lookup query. It models the documented semantics of the query's filters.
type wanted struct {
	service, zone, status string
	tags                  []string
}

func (w wanted) values() url.Values {
	v := url.Values{"tag": w.tags}
	if w.zone != "" {
		v.Set("zone", w.zone)
	}
	if w.status != "" {
		v.Set("status", w.status)
	}
	return v
}

func (w wanted) String() string { return w.service + "?" + w.values().Encode() }

func (w wanted) matches(r registered) bool {
	is := r.status()
	return (w.status == "any" || strings.EqualFold(w.status, is) || w.status == "" && (is == "PASSING" || is == "WARNING" || is == "SUSPECT")) &&
		(w.zone == "" || w.zone == r.zone) &&
		!slices.ContainsFunc(w.tags, func(t string) bool { return !slices.Contains(r.tags, t) })
}

// reader is a client that follows a service and sometimes disconnects.
type reader struct {
	wanted wanted
	id     string // the ID of the last event received
	// The field first is the event ID that was used for the first reconnect. Later reconnects send
	// it too, as a browser's EventSource does by reusing its URL.
	first string
	has   map[string]string
	end   func()        // closes the connection; nil while disconnected
	ended chan struct{} // closed once the stream is over

	mu   sync.Mutex // guards sent
	sent bytes.Buffer
	told chan struct{}
}

// reader implements http.ResponseWriter. The test parses the output once the server is idle.
func (r *reader) Header() http.Header { return http.Header{} }
func (r *reader) WriteHeader(int)     {}
func (r *reader) Flush() {
	select {
	case r.told <- struct{}{}:
	default:
	}
}

func (r *reader) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sent.Write(b)
}

// The type behind simulates the Source of a lagging member. It serves the snapshot from before the
// last change.
type behind struct{ now, before *catalog.Snapshot }

func (b *behind) Snapshot() *catalog.Snapshot { return b.before }
func (b *behind) Staleness() time.Duration    { return 0 }

func (b *behind) follow(s *catalog.Snapshot) {
	if s != b.now {
		b.now, b.before = s, b.now
	}
}

// registryModel models the registered instances and their readers.
type registryModel struct {
	store   *registrytest.Store
	api     *API
	source  *lagging
	mux     *http.ServeMux
	other   *http.ServeMux // a second, lagging member
	all     map[string]map[string]registered
	hosts   map[string]string
	suspect [2]bool // which leases are overdue
	readers [4]*reader
	tags    map[string]string // response bodies by ETag
	changed map[string]int64  // the revision of each service's latest change
}

// wants reports whether a lookup lists an instance. Without a status, it lists a suspect one only if
// no other that matches is confirmed, because nothing probes them.
func (m *registryModel) wants(w wanted, r registered) bool {
	if !w.matches(r) || w.status != "" || r.status() != "SUSPECT" {
		return w.matches(r)
	}
	for _, other := range m.all[w.service] {
		if w.matches(other) && !other.suspect {
			return false
		}
	}
	return true
}

func (m *registryModel) answer(w wanted) string {
	var out []string
	for _, id := range slices.Sorted(maps.Keys(m.all[w.service])) {
		if r := m.all[w.service][id]; m.wants(w, r) {
			out = append(out, brief(id, r.status(), r.zone, r.tags))
		}
	}
	return strings.Join(out, " ")
}

func brief(id, status, zone string, tags []string) string {
	return fmt.Sprintf("%s:%s:%s:%s", id, status, zone, strings.Join(tags, "+"))
}

func get(t *testing.T, mux *http.ServeMux, path string, header ...string) *httptest.ResponseRecorder {
	q := httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, nil)
	for i := 0; i < len(header); i += 2 {
		q.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	mux.ServeHTTP(w, q)
	return w
}

// query looks up a service on a member and checks the response. It sends etag as the ETag of an
// earlier response, and the argument named least as the query parameter min_rev.
func (m *registryModel) query(t *testing.T, member *http.ServeMux, w wanted, etag string, least int64) error {
	v := w.values()
	v.Set("min_rev", strconv.FormatInt(least, 10))
	r := get(t, member, "/v1/services/"+w.service+"?"+v.Encode(), "If-None-Match", etag)
	want := m.answer(w)
	if r.Code == http.StatusNotModified {
		if was, known := m.tags[etag+w.String()]; known && was != want {
			return fmt.Errorf("%v is reported as unchanged since %q, but has been %q", w, want, was)
		}
		return nil
	}
	var s Service
	if err := json.Unmarshal(r.Body.Bytes(), &s); err != nil || r.Code != http.StatusOK {
		return fmt.Errorf("%v: %d %s", w, r.Code, r.Body)
	}
	var got []string
	for _, i := range s.Instances {
		got = append(got, brief(i.ID, i.Status, i.Zone, i.Tags))
	}
	if strings.Join(got, " ") != want {
		return fmt.Errorf("%v: %q, want %q", w, got, want)
	}
	m.tags[r.Header().Get("ETag")+w.String()] = want
	return nil
}

// summary checks the lists of services and of hosts, and Prometheus's targets.
func (m *registryModel) summary(t *testing.T, tag string) error {
	var services Services
	var nodes Nodes
	var groups []TargetGroup
	if all, own := get(t, m.mux, "/v1/services"), get(t, m.mux, "/v1/services?namespace=Default&namespace=other"); all.Body.String() != own.Body.String() {
		return fmt.Errorf("the only namespace has %s, and all have %s", own.Body, all.Body)
	}
	for path, into := range map[string]any{"/v1/services": &services, "/v1/nodes": &nodes, "/v1/sd/prometheus?tag=" + tag: &groups} {
		if r := get(t, m.mux, path); r.Code != http.StatusOK || json.Unmarshal(r.Body.Bytes(), into) != nil {
			return fmt.Errorf("%s: %d %s", path, r.Code, r.Body)
		}
	}
	var got, want []string
	for _, s := range services.Services {
		got = append(got, fmt.Sprint(s.Service, " ", s.Instances, " ", s.Serving))
	}
	for _, n := range nodes.Nodes {
		got = append(got, fmt.Sprint(n.Node, " ", n.Instances, " ", n.Serving))
	}
	for _, g := range groups {
		got = append(got, g.Labels["__meta_muster_service"]+"/"+g.Labels["__meta_muster_instance"]+" "+g.Labels["__meta_muster_health"])
	}
	count := func(name string, is func(service string, r registered) bool) {
		n, serving := 0, 0
		for service, all := range m.all {
			for _, r := range all {
				if is(service, r) {
					n++
					if m.wants(wanted{service: service}, r) {
						serving++
					}
				}
			}
		}
		if n > 0 {
			want = append(want, fmt.Sprint(name, " ", n, " ", serving))
		}
	}
	for _, s := range slices.Sorted(maps.Keys(m.all)) {
		count(s, func(service string, _ registered) bool { return service == s })
	}
	for _, n := range []string{"h0", "h1"} {
		count(n, func(_ string, r registered) bool { return r.node == n })
	}
	for _, s := range slices.Sorted(maps.Keys(m.all)) {
		for _, id := range slices.Sorted(maps.Keys(m.all[s])) {
			if r := m.all[s][id]; slices.Contains(r.tags, tag) {
				want = append(want, s+"/"+id+" "+r.status())
			}
		}
	}
	if !slices.Equal(got, want) {
		return fmt.Errorf("services, hosts and targets with tag %s are %q, want %q", tag, got, want)
	}
	return nil
}

// connect opens a reader's stream, resuming from its last event.
func (m *registryModel) connect(t *testing.T, r *reader) error {
	ctx, cancel := context.WithCancel(t.Context())
	v := r.wanted.values()
	if r.first == "" {
		r.first = r.id
	}
	if r.id != "" {
		v.Set("rev", r.first)
	}
	q := httptest.NewRequestWithContext(ctx, http.MethodGet, "/v1/services/"+r.wanted.service+"?"+v.Encode(), nil)
	q.Header.Set("Accept", "text/event-stream")
	q.Header.Set("Last-Event-ID", r.id)
	r.told, r.ended, r.end = make(chan struct{}, 1), make(chan struct{}), cancel
	go func() {
		defer close(r.ended)
		m.mux.ServeHTTP(r, q)
	}()
	select {
	case <-r.told:
	case <-r.ended:
		return fmt.Errorf("refused: %s", &r.sent)
	}
	return m.settle(r, 1)
}

func (r *reader) disconnect() {
	r.end()
	<-r.ended
	r.end = nil
	r.sent.Reset()
}

// settle waits until the stream of reader r has been sent the change made at revision rev.
func (m *registryModel) settle(r *reader, rev int64) error {
	names := []catalog.ServiceName{{NS: registry.DefaultNamespace, Name: r.wanted.service}}
	for began := time.Now(); len(m.api.hub.lagging(names, rev)) > 0; runtime.Gosched() {
		if time.Since(began) > 5*time.Second {
			return fmt.Errorf("the stream of %v was not sent revision %d", r.wanted, rev)
		}
	}
	return nil
}

// checkReader applies the events that a reader has received and compares its state with the model.
func (m *registryModel) checkReader(r *reader) error {
	if rev := m.changed[r.wanted.service]; rev > 0 {
		if err := m.settle(r, rev); err != nil {
			return err
		}
	}
	if err := r.take(); err != nil {
		return err
	}
	var has []string
	for _, id := range slices.Sorted(maps.Keys(r.has)) {
		has = append(has, r.has[id])
	}
	if got, want := strings.Join(has, " "), m.answer(r.wanted); got != want {
		return fmt.Errorf("who follows %v has %q, want %q", r.wanted, got, want)
	}
	return nil
}

func (r *reader) take() error {
	r.mu.Lock()
	text := r.sent.String()
	r.sent.Reset()
	r.mu.Unlock()
	for e := range strings.SplitSeq(text, "\n\n") {
		var name, data string
		resumed := r.id != ""
		for line := range strings.SplitSeq(e, "\n") {
			switch field, value, _ := strings.Cut(line, ": "); field {
			case "event":
				name = value
			case "data":
				data = value
			case "id":
				r.id = value
			}
		}
		var s Service
		var c Change
		switch name {
		case "snapshot":
			if err := json.Unmarshal([]byte(data), &s); err != nil {
				return err
			}
			if s.Reset != resumed {
				return fmt.Errorf("a snapshot has reset=%t, want %t", s.Reset, resumed)
			}
			clear(r.has)
		case "change":
			if err := json.Unmarshal([]byte(data), &c); err != nil {
				return err
			}
		}
		for _, i := range append(s.Instances, c.Changed...) {
			r.has[i.ID] = brief(i.ID, i.Status, i.Zone, i.Tags)
		}
		for _, id := range c.Removed {
			if _, had := r.has[id]; !had {
				return fmt.Errorf("%s is said to be gone and was never there", id)
			}
			delete(r.has, id)
		}
	}
	return nil
}

func subsetOf(bits byte) (tags []string) {
	for i, t := range []string{"blue", "fast", "new"} {
		if bits>>i&1 != 0 {
			tags = append(tags, t)
		}
	}
	return tags
}

func playRegistry(store *registrytest.Store) modeltest.Play {
	return func(t *testing.T, h *modeltest.History) error {
		m := &registryModel{store: store, all: map[string]map[string]registered{"api": {}, "web": {}}, hosts: map[string]string{}, tags: map[string]string{}, mux: http.NewServeMux(), other: http.NewServeMux()}
		defer func() {
			for _, r := range m.readers {
				if r != nil && r.end != nil {
					r.disconnect()
				}
			}
		}()
		var api *API
		cat := store.Begin(t, func(ch catalog.Change) {
			if ch.Old == nil {
				return
			}
			api.Changed(ch)
			for _, s := range ch.Services {
				m.changed[s.Name] = ch.New.Rev()
			}
		})
		m.source = &lagging{Source: cat}
		api = New(Config{Source: m.source, Client: store.Client})
		m.api = api
		late := &behind{}
		for mux, a := range map[*http.ServeMux]*API{m.mux: api, m.other: New(Config{Source: late, Client: store.Client})} {
			if err := a.Mount(func(pattern string, h http.Handler) error { mux.Handle(pattern, h); return nil }); err != nil {
				return err
			}
		}
		for s, more := h.Next(); more; s, more = h.Next() {
			m.changed = map[string]int64{}
			late.follow(cat.Snapshot())
			m.source.past = append(m.source.past, cat.Snapshot())
			if err := m.step(t, h, s); err != nil {
				return err
			}
			for _, r := range m.readers {
				if r != nil && r.end != nil {
					if err := m.checkReader(r); err != nil {
						return err
					}
				}
			}
		}
		return nil
	}
}

func (m *registryModel) step(t *testing.T, h *modeltest.History, s modeltest.Step) error {
	service, id := []string{"api", "web"}[s[1]&1], string('a'+rune(s[1]>>1&3))
	ref := registry.Ref{NS: registry.DefaultNamespace, Svc: service, ID: id}
	r, exists := m.all[service][id]
	w := wanted{
		service: service, zone: []string{"", "", "z0", "z1"}[s[2]&3], tags: subsetOf(s[3] & (s[3] >> 3)),
		status: []string{"", "", "any", "suspect", "passing", "critical", "draining", "maintenance"}[s[2]>>2&7],
	}
	switch s[0] % 16 {
	case 0, 1, 2:
		r = registered{id: id, zone: fmt.Sprint("z", s[2]&1), node: fmt.Sprint("h", s[2]>>1&1), tags: subsetOf(s[3] & 7), health: r.health, decided: r.decided, lease: int64(s[2] >> 2 & 1)}
		r.host, r.suspect = m.hosts[r.node], m.suspect[r.lease]
		in := registry.Instance{
			ID: id, NS: ref.NS, Svc: service, Node: r.node, Tags: r.tags, Locality: registry.Locality{Zone: r.zone},
			Endpoints: []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}},
		}
		if s[3]>>3&7 == 0 {
			r.state, in.State = "DRAINING", registry.StateDraining
		}
		h.Logf("register %s/%s %v in %s on %s %s with lease %d", service, id, r.tags, r.zone, r.node, r.state, r.lease+1)
		m.all[service][id] = r
		key, value := registrytest.Registered(in)
		m.store.WriteLeased(r.lease+1, map[string][]byte{key: value})
	case 3, 4:
		h.Logf("deregister %s/%s", service, id)
		delete(m.all[service], id)
		m.store.Write(map[string][]byte{ref.InstanceKey(): nil, ref.HealthKey(): nil, ref.OverrideKey(): nil})
	case 5:
		if !exists {
			return nil
		}
		is := []registry.Status{0, registry.StatusPassing, registry.StatusWarning, registry.StatusCritical}[s[2]&3]
		var value []byte
		r.health = ""
		if is != 0 {
			r.health, value = is.String(), (&registry.Health{Status: is}).Encode()
		}
		h.Logf("%s/%s is %s", service, id, r.health)
		m.all[service][id] = r
		m.store.Write(map[string][]byte{ref.HealthKey(): value})
	case 6:
		if !exists {
			return nil
		}
		r.decided = []string{"", "drain", "maintenance", ""}[s[2]&3]
		h.Logf("%s/%s: operator says %q", service, id, r.decided)
		m.all[service][id] = r
		m.store.Write(map[string][]byte{ref.OverrideKey(): override(r.decided)})
	case 7:
		host, decided := fmt.Sprint("h", s[1]&1), []string{"", "drain", "maintenance", ""}[s[2]&3]
		h.Logf("host %s: operator says %q", host, decided)
		m.hosts[host] = decided
		for _, all := range m.all {
			for id, r := range all {
				if r.node == host {
					r.host = decided
					all[id] = r
				}
			}
		}
		m.store.Write(map[string][]byte{registry.NodeOverrideKey(host): override(decided)})
	case 8:
		if s[2]&1 != 0 {
			m.toggle(h, int64(s[1]&1))
			return nil
		}
		h.Logf("another key changes")
		m.store.Write(map[string][]byte{"other": {s[1]}})
	case 9:
		if s[1]&3 == 0 {
			h.Logf("history is compacted")
			m.store.DropHistory()
		}
	case 10, 11:
		etag := strconv.Quote(strconv.FormatInt(m.store.Rev()-int64(s[2]>>5), 10))
		h.Logf("ask for %v, known as of %s", w, etag)
		if s[1]&2 != 0 {
			h.Logf("at a member that is behind")
			return m.query(t, m.other, w, etag, m.store.Rev())
		}
		return m.query(t, m.mux, w, etag, 0)
	case 12:
		tag := []string{"blue", "fast", "new"}[s[1]%3]
		h.Logf("list services, hosts and targets with tag %s", tag)
		return cmp.Or(m.summary(t, tag), m.restricted(t, ref))
	default:
		i := int(s[1]>>3) % len(m.readers)
		f := m.readers[i]
		switch {
		case f == nil:
			h.Logf("%d follows %v", i, w)
			f = &reader{wanted: w, has: map[string]string{}}
			m.readers[i] = f
		case f.end == nil:
			h.Logf("%d comes back with id %s", i, f.id)
		default:
			h.Logf("%d loses its connection", i)
			f.disconnect()
			if s[3]&7 > 5 {
				h.Logf("and resumes at a member that is %d steps behind", s[2]%32)
				return m.connectBehind(t, f, int(s[2]%32))
			}
			if s[3]&7 == 0 {
				m.readers[i] = nil
			}
			return nil
		}
		return m.connect(t, f)
	}
	return nil
}

// toggle marks a lease as suspect or clears the mark.
func (m *registryModel) toggle(h *modeltest.History, lease int64) {
	is := !m.suspect[lease]
	m.suspect[lease] = is
	for _, all := range m.all {
		for id, r := range all {
			if r.lease == lease {
				r.suspect = is
				all[id] = r
			}
		}
	}
	h.Logf("lease %d is suspect: %t", lease+1, is)
	mark := map[bool][]byte{true: []byte("x")}[is]
	m.store.Write(map[string][]byte{registry.SuspectMark + strconv.FormatInt(lease+1, 16): mark})
}

func override(admin string) []byte {
	if admin == "" {
		return nil
	}
	return (&registry.Override{Admin: admin}).Encode()
}

func TestReadersMatchTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 120, Runs: 24, BugRuns: 30}, playRegistry(registrytest.Open(t)), simbug.AnyTag, simbug.LastUntold, simbug.ResumedAsNew, simbug.RemovalUnmoved, simbug.HostStaysDrained,
		simbug.SuspectForGood)
}
