package consul

import (
	"fmt"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// authors records, for each subject that [API.Copy] has found in Consul, whether the copy or a client
// wrote it last.
type authors struct {
	file statefile.Table[authorship]

	mu sync.Mutex // held during each write of a copy, so that it cannot overtake a client's
	// taken holds the time of a client's last write, or zero if the subject is a copy.
	taken   map[consuldef.Subject]time.Time
	unsaved bool
}

// An authorship is an entry of the file.
type authorship struct {
	consuldef.Subject
	Taken time.Time `json:"taken,omitzero"`
}

func (w *authors) load(cfg Config) {
	w.file.Field = "subjects"
	cfg.placeFile(&w.file.File, "consul-copies.json", "what was copied from Consul is no longer removed with it")
	w.taken = map[consuldef.Subject]time.Time{}
	for _, entry := range w.file.Load() {
		w.taken[entry.Subject] = entry.Taken
	}
}

func (w *authors) setLocked(s consuldef.Subject, taken time.Time) {
	if old, known := w.taken[s]; !known || !old.Equal(taken) {
		w.taken[s], w.unsaved = taken, true
	}
}

func (w *authors) isTakenLocked(s consuldef.Subject) bool { return !w.taken[s].IsZero() }

func (w *authors) saveLocked() error {
	if !w.unsaved {
		return nil
	}
	entries := map[string]authorship{}
	for s, taken := range w.taken {
		entries[s.String()] = authorship{s, taken}
	}
	if err := w.file.Save(entries); err != nil {
		return fmt.Errorf("the agent cannot save what it has copied from Consul: %w", err)
	}
	w.unsaved = false
	return nil
}

// takeOver records that a permitted request writes the subjects, which are in the namespace ns.
func (a *API) takeOver(r *request, ns string, subjects ...consuldef.Subject) error {
	if r.copying || ns != registry.DefaultNamespace {
		return nil
	}
	w := &a.authors
	w.mu.Lock()
	defer w.mu.Unlock()

	// Only a change of the author is saved, because heartbeats are frequent.
	changed := false
	for _, s := range subjects {
		if last, known := w.taken[s]; known {
			changed = changed || last.IsZero()
			w.taken[s] = time.Now()
		}
	}
	if !changed {
		return nil
	}
	w.unsaved = true
	return w.saveLocked()
}

func (a *API) takeOverOnNode(r *request, kind consuldef.Kind, check string) error {
	return a.takeOver(r, registry.DefaultNamespace, consuldef.Subject{Kind: kind, Check: check})
}

func (a *API) takeOverService(r *request, ns, id string, checks []string) error {
	subjects := []consuldef.Subject{{Kind: consuldef.KindService, Service: id}}
	for _, check := range checks {
		subjects = append(subjects, reportFor(id, check))
	}
	return a.takeOver(r, ns, subjects...)
}

// reportFor returns the subject for the status of a service's check, given Consul's IDs.
func reportFor(service, check string) consuldef.Subject {
	return consuldef.Subject{Kind: consuldef.KindReport, Service: service, Check: consuljson.StoredID(service, check)}
}

// reportOf is like reportFor, given the check's stored ID.
func reportOf(s *registrar.Service, stored string) consuldef.Subject {
	return consuldef.Subject{Kind: consuldef.KindReport, Service: consulview.ServiceID(&s.Instance), Check: stored}
}
