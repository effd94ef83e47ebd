package httpapi

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/registrytest"
)

// program is a client that registers instances of the service web under one lease.
type program struct {
	lease string          // lease ID, formatted as in the HTTP API
	over  bool            // the lease has ended
	has   map[string]bool // the IDs that it has registered and not deregistered
	// The deleted set holds the IDs that were removed by a DELETE request without a lease
	// parameter. The next renewal reports them as lost; later renewals do not.
	deleted map[string]bool
}

// modelInstance is the model's state of an instance.
type modelInstance struct {
	of     *program
	health string
}

// writersModel models the registrations of independent programs.
type writersModel struct {
	mux      *http.ServeMux
	store    *registrytest.Store
	programs []*program
	all      map[string]modelInstance
}

// send makes a request, checks its status and decodes the response into answer.
func (m *writersModel) send(t *testing.T, want int, method, path, body string, answer any) error {
	w := httptest.NewRecorder()
	m.mux.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, path, strings.NewReader(body)))
	if w.Code != want {
		return fmt.Errorf("%s %s %s: %d %s, want %d", method, path, body, w.Code, w.Body, want)
	}
	if answer != nil {
		return json.Unmarshal(w.Body.Bytes(), answer)
	}
	return nil
}

// checkLookup compares a lookup with the model.
func (m *writersModel) checkLookup(t *testing.T) error {
	m.store.Settle()
	var s Service
	if err := m.send(t, http.StatusOK, http.MethodGet, "/v1/services/web?status=any", "", &s); err != nil {
		return err
	}
	var got, want []string
	for _, i := range s.Instances {
		got = append(got, i.ID+" "+i.Status)
	}
	for _, id := range slices.Sorted(maps.Keys(m.all)) {
		want = append(want, id+" "+m.all[id].health)
	}
	if !slices.Equal(got, want) {
		return fmt.Errorf("there is %q, want %q", got, want)
	}
	return nil
}

// endLease removes the registrations of a program whose lease has ended.
func (m *writersModel) endLease(p *program) {
	p.over = true
	maps.DeleteFunc(m.all, func(_ string, s modelInstance) bool { return s.of == p })
}

func (m *writersModel) register(t *testing.T, h *modeltest.History, p *program, id, health string) error {
	r := Registration{Endpoints: []Endpoint{{Addr: "10.0.0.7", Port: 80}}, Status: health}
	if p == nil {
		p = &program{has: map[string]bool{}, deleted: map[string]bool{}}
		m.programs = append(m.programs, p)
	}
	h.Logf("%d registers %s, %s", slices.Index(m.programs, p), id, health)
	r.Lease = p.lease
	body, err := json.Marshal(r)
	if err != nil {
		return err
	}
	path := "/v1/services/web/instances/" + id
	if p.over {
		return m.send(t, http.StatusNotFound, http.MethodPut, path, string(body), nil)
	}
	var g Grant
	if err := m.send(t, http.StatusOK, http.MethodPut, path, string(body), &g); err != nil {
		return err
	}
	if health == "" {
		health = "PASSING"
	}
	delete(p.deleted, id)
	p.lease, p.has[id], m.all[id] = g.Lease, true, modelInstance{p, health}
	return nil
}

func (m *writersModel) report(t *testing.T, h *modeltest.History, p *program, id, health string) error {
	h.Logf("%d reports %s, %s", slices.Index(m.programs, p), id, health)
	body, err := json.Marshal(Report{Status: health, Lease: p.lease})
	if err != nil {
		return err
	}
	s, there := m.all[id]
	code := http.StatusNoContent
	switch {
	case !there:
		code = http.StatusNotFound
	case s.of != p:
		code = http.StatusConflict
	default:
		m.all[id] = modelInstance{p, health}
	}
	return m.send(t, code, http.MethodPut, "/v1/services/web/instances/"+id+"/health", string(body), nil)
}

// renew renews p's lease. It checks that the response lists those of p's registrations that other
// programs removed or took over.
func (m *writersModel) renew(t *testing.T, h *modeltest.History, p *program) error {
	h.Logf("%d renews", slices.Index(m.programs, p))
	var gone, taken []string
	for _, id := range slices.Sorted(maps.Keys(p.has)) {
		if s, there := m.all[id]; !there {
			gone = append(gone, "web/"+id)
		} else if s.of != p {
			taken = append(taken, "web/"+id)
		}
	}
	code, want := http.StatusOK, []string(nil)
	switch {
	case p.over || len(p.has) == 0:
		code = http.StatusNotFound
	case len(gone) > 0:
		code, want = http.StatusNotFound, gone
	case len(taken) > 0:
		code, want = http.StatusConflict, taken
	}
	for id := range p.deleted {
		if _, there := m.all[id]; !there {
			delete(p.has, id)
			delete(p.deleted, id)
		}
	}
	var refused problem
	if err := m.send(t, code, http.MethodPost, "/v1/leases/"+p.lease+"/renew", "", &refused); err != nil {
		return err
	}
	if !slices.Equal(refused.Instances, want) {
		return fmt.Errorf("a renewal names %q, want %q", refused.Instances, want)
	}
	return nil
}

func (m *writersModel) step(t *testing.T, h *modeltest.History, s modeltest.Step) error {
	id, health := string('a'+rune(s[1]%3)), []string{"", "PASSING", "WARNING", "CRITICAL"}[s[2]&3]
	if len(m.programs) == 0 || s[0]%12 == 0 {
		return m.register(t, h, nil, id, health)
	}
	// prefer recent programs, which are usually alive
	p := m.programs[max(0, len(m.programs)-1-int(s[3]%4))]
	n := slices.Index(m.programs, p)
	switch s[0] % 12 {
	case 1, 2, 3:
		return m.register(t, h, p, id, health)
	case 4, 5:
		if health == "" {
			health = "CRITICAL"
		}
		return m.report(t, h, p, id, health)
	case 6:
		h.Logf("%d takes %s back", n, id)
		delete(p.has, id)
		if m.all[id].of == p {
			delete(m.all, id)
		}
		return m.send(t, http.StatusNoContent, http.MethodDelete, "/v1/services/web/instances/"+id+"?lease="+p.lease, "", nil)
	case 7:
		h.Logf("an operator removes %s", id)
		if holder := m.all[id].of; holder != nil {
			holder.deleted[id] = true
		}
		delete(m.all, id)
		return m.send(t, http.StatusNoContent, http.MethodDelete, "/v1/services/web/instances/"+id, "", nil)
	case 8:
		m.endLease(p)
		if s[1]&1 != 0 {
			h.Logf("%d leaves", n)
			return m.send(t, http.StatusNoContent, http.MethodDelete, "/v1/leases/"+p.lease, "", nil)
		}
		h.Logf("lease %d is overdue", n)
		lease, err := strconv.ParseInt(p.lease, 16, 64)
		m.store.Expire(lease)
		return err
	default:
		return m.renew(t, h, p)
	}
}

func playWriters(store *registrytest.Store) modeltest.Play {
	return func(t *testing.T, h *modeltest.History) error {
		m := &writersModel{mux: http.NewServeMux(), store: store, all: map[string]modelInstance{}}
		api := New(Config{Source: store.Begin(t, func(catalog.Change) {}), Client: store.Client})
		if err := api.Mount(func(pattern string, h http.Handler) error { m.mux.Handle(pattern, h); return nil }); err != nil {
			return err
		}
		for s, more := h.Next(); more; s, more = h.Next() {
			if err := m.step(t, h, s); err != nil {
				return err
			}
			if err := m.checkLookup(t); err != nil {
				return err
			}
		}
		return nil
	}
}

func TestWritersMatchTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 60, Runs: 30}, playWriters(registrytest.Open(t)), simbug.OldHealthStays)
}
