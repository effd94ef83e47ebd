package ctl

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
)

type serviceLine struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Serving   int    `json:"serving"`
	Instances int    `json:"instances"`
	// Waiting holds the ID of an instance that is still starting, and the reason why it does not
	// serve yet.
	Waiting string `json:"waiting,omitempty"`
	// Original is the name that the service was registered with, if that name is not a valid DNS
	// label.
	Original string `json:"original_name,omitempty"`
	// Passing, Warning and Critical count the instances that have these statuses.
	Passing  int `json:"passing"`
	Warning  int `json:"warning"`
	Critical int `json:"critical"`
	// Protected is set while a protection threshold or a mistyped check keeps critical instances in
	// traffic. Serving does not count those instances.
	Protected bool `json:"protected"`
	// Suspect counts the instances whose hosts have gone silent. Serving counts those that
	// get traffic.
	Suspect int `json:"suspect,omitempty"`
	// MinHealthy is the number of healthy instances that the service's policy expects.
	MinHealthy uint32 `json:"min_healthy,omitempty"`
	// VanishedSince is when a service without instances lost its last one by accident.
	VanishedSince time.Time       `json:"vanished_since,omitzero"`
	Verdict       verdict.Verdict `json:"verdict"`

	conditions verdict.Count
}

// healthNote describes the conditions that the fields Serving and Instances do not reveal, or
// returns "" if there are none.
func (s serviceLine) healthNote() string {
	var notes []string
	if s.Warning > 0 {
		notes = append(notes, fmt.Sprintf("%d warning", s.Warning))
	}
	if s.Suspect > 0 {
		notes = append(notes, fmt.Sprintf("%d suspect", s.Suspect))
	}
	if s.MinHealthy > 0 && s.Verdict != verdict.Healthy {
		notes = append(notes, fmt.Sprintf("%d expected", s.MinHealthy))
	}
	if !s.VanishedSince.IsZero() {
		notes = append(notes, "vanished at "+s.VanishedSince.Format(time.RFC3339))
	}
	if s.Protected {
		notes = append(notes, fmt.Sprintf("%d critical but kept in traffic", s.Critical))
	}
	return strings.Join(notes, "; ")
}

type servicesResult struct {
	Revision int64         `json:"revision"`
	Services []serviceLine `json:"services"`

	hasHiddenWorkers bool
}

// emptyNote explains an empty list of the data centre and namespace, each of which may be "".
func (r servicesResult) emptyNote(dc, namespace string) string {
	where := prefixed(" in namespace ", namespace) + prefixed(" in data centre ", dc)
	switch {
	case r.hasHiddenWorkers:
		return "No services with a port" + where + ". Add --workers to list the others."
	case namespace != "":
		return "No services" + where + ". Omit --namespace to list all."
	case dc != "":
		return "No services" + where + ". 'muster ctl dc list' shows the state of its link."
	}
	return "No services. Register one with 'muster agent --service NAME:PORT'."
}

func (r servicesResult) sort() {
	slices.SortFunc(r.Services, func(a, b serviceLine) int {
		return cmp.Or(strings.Compare(a.Namespace, b.Namespace), strings.Compare(a.Name, b.Name))
	})
}

func (r servicesResult) simple(t *text) {
	t.heading(len(r.Services), "namespace", "name", "serving", "instances")
	for _, s := range r.Services {
		t.printf("%s, %s, %d, %d", s.Namespace, s.Name, s.Serving, s.Instances)
		if s.Original != "" {
			t.printf(", registered as %q", s.Original)
		}
		if s.Waiting != "" {
			t.printf(", %s", s.Waiting)
		}
		if note := s.healthNote(); note != "" {
			t.printf(", %s", note)
		}
		t.printf("\n")
	}
}

func (r servicesResult) fields(t *text) {
	t.printf("\"Revision\" : %d\n", r.Revision)
	for _, s := range r.Services {
		t.printf("\"Namespace\" : %q\n\"Name\" : %q\n\"Serving\" : %d\n\"Instances\" : %d\n", s.Namespace, s.Name, s.Serving, s.Instances)
		if s.Waiting != "" {
			t.printf("\"Waiting\" : %q\n", s.Waiting)
		}
		if note := s.healthNote(); note != "" {
			t.printf("\"Health\" : %q\n", note)
		}
		t.printf("\n")
	}
}

func (r servicesResult) table() (header []string, rows [][]string) {
	header = []string{"namespace", "name", "serving", "instances"}
	waiting := slices.ContainsFunc(r.Services, func(s serviceLine) bool { return s.Waiting != "" })
	if waiting {
		header = append(header, "waiting")
	}
	noted := slices.ContainsFunc(r.Services, func(s serviceLine) bool { return s.healthNote() != "" })
	if noted {
		header = append(header, "health")
	}
	unwell := slices.ContainsFunc(r.Services, func(s serviceLine) bool {
		return s.Verdict != verdict.Healthy && s.Verdict != verdict.Empty
	})
	if unwell {
		header = append(header, "verdict")
	}
	for _, s := range r.Services {
		row := []string{s.Namespace, s.Name, strconv.Itoa(s.Serving), strconv.Itoa(s.Instances)}
		if waiting {
			row = append(row, s.Waiting)
		}
		if noted {
			row = append(row, s.healthNote())
		}
		if unwell {
			row = append(row, string(s.Verdict))
		}
		rows = append(rows, row)
	}
	return header, rows
}

type instanceLine struct {
	condition verdict.Condition

	ID        string             `json:"id"`
	Status    string             `json:"status"`
	Serving   bool               `json:"serving"`
	Node      string             `json:"node,omitempty"`
	Endpoints []string           `json:"endpoints"`
	Reason    string             `json:"reason,omitempty"`
	Lease     int64              `json:"lease,omitempty"`
	Revision  int64              `json:"mod_revision"`
	Record    *registry.Instance `json:"record,omitempty"`
	Health    *registry.Health   `json:"health,omitempty"`
	Override  *registry.Override `json:"override,omitempty"`
}

// newInstanceLine describes a record. An unreadable record is shown as not serving, with the error
// as the reason. selected, which may be nil, is the record's view in a catalog.
func newInstanceLine(rec registry.Record, selected *catalog.InstanceView) instanceLine {
	l := instanceLine{ID: rec.Ref.ID, Lease: rec.Lease, Revision: rec.Rev, Endpoints: []string{}}
	if rec.Err != nil {
		l.Status, l.Reason, l.condition = registry.StatusUnknown.String(), rec.Err.Error(), verdict.Failing
		return l
	}
	status := registry.Effective(&rec.Instance, rec.Health, rec.Override, rec.Suspect)
	l.Status, l.Serving, l.Node = status.String(), status.Serving() && selected != nil && selected.Serving, rec.Instance.Node
	l.condition = verdict.ConditionOf(status, rec.Override)
	l.Record, l.Health, l.Override = &rec.Instance, rec.Health, rec.Override
	if rec.Health != nil {
		l.Reason = rec.Health.Reason
		if rec.Health.Status.Serving() && len(rec.Health.Provisional) > 0 {
			l.Reason = strings.Join(rec.Health.Provisional, ", ") + ": no response within the timeout"
		}
	}
	if rec.Override != nil {
		l.Reason = rec.Override.Describe()
	}
	for _, e := range rec.Instance.Endpoints {
		l.Endpoints = append(l.Endpoints, e.String())
	}
	return l
}

// newInstanceLines describes the records, which must include all instances of their services.
func newInstanceLines(records []registry.Record) []instanceLine {
	snap, lines := catalog.FromRecords(0, records), make([]instanceLine, len(records))
	for i, rec := range records {
		lines[i] = newInstanceLine(rec, snap.Instance(rec.Ref.NS, rec.Ref.Svc, rec.Ref.ID))
	}
	return lines
}

type serviceResult struct {
	Revision  int64             `json:"revision"`
	Namespace string            `json:"namespace"`
	Name      string            `json:"name"`
	Policy    *registry.Service `json:"policy,omitempty"`
	Instances []instanceLine    `json:"instances"`
	// Notes holds a note for each instance that an operator has deregistered or resumed. It is
	// keyed by instance ID.
	Notes map[string]registry.Note `json:"notes,omitempty"`
	// Protected has the same meaning as in serviceLine.
	Protected bool `json:"protected,omitempty"`

	hiddenWorkers int
}

func (r serviceResult) emptyNote() string {
	if r.hiddenWorkers > 0 {
		return "" // another note names --workers
	}
	return "The service has no instances. Register one with 'muster agent --service NAME:PORT'."
}

func (r serviceResult) simple(t *text) { t.list(plainInstances(r.Instances)) }

func (r serviceResult) fields(t *text) {
	t.printf("\"Revision\" : %d\n\"Namespace\" : %q\n\"Name\" : %q\n", r.Revision, r.Namespace, r.Name)
	for _, l := range r.Instances {
		t.printf("\n\"ID\" : %q\n\"Status\" : %q\n\"Serving\" : %t\n\"Node\" : %q\n", l.ID, l.Status, l.Serving, l.Node)
		if l.version() != "" {
			t.printf("\"Version\" : %q\n", l.version())
		}
		printEach(t, "\"Endpoint\" : %q\n", l.Endpoints)
		t.printf("\"Reason\" : %q\n", l.Reason)
		t.idField("Lease", l.Lease)
	}
}

func (r serviceResult) table() (header []string, rows [][]string) {
	header, rows = plainInstances(r.Instances).table()
	if slices.ContainsFunc(r.Instances, func(l instanceLine) bool { return l.version() != "" }) {
		header = append(header, "version")
		for i, l := range r.Instances {
			rows[i] = append(rows[i], l.version())
		}
	}
	return header, rows
}

// plainInstances are the plain lines of a service. They have no version, because scripts take the
// rest of a line as the reason, which may contain commas.
type plainInstances []instanceLine

func (instances plainInstances) table() (header []string, rows [][]string) {
	header = []string{"ID", "status", "node", "endpoints", "reason"}
	if slices.ContainsFunc(instances, func(l instanceLine) bool { return l.originalID() != "" }) {
		header = append(header, "original ID")
	}
	for _, l := range instances {
		rows = append(rows, []string{l.ID, l.Status, l.Node, strings.Join(l.Endpoints, " "), l.Reason, l.originalID()}[:len(header)])
	}
	return header, rows
}

func (l instanceLine) version() string {
	if l.Record == nil {
		return ""
	}
	return l.Record.Version
}

func (l instanceLine) originalID() string {
	if l.Record == nil {
		return ""
	}
	return l.Record.OriginalID
}
