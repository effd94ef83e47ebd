package ctl

import (
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// A dcResult is a data centre's name and the changes that a command made to it.
type dcResult struct {
	Name    string   `json:"name"`
	Changes []string `json:"changes,omitempty"`
}

func (r dcResult) simple(t *text) {
	if len(r.Changes) == 0 {
		t.printf("%s\n", r.Name)
	}
	for _, c := range r.Changes {
		t.printf("%s: %s\n", r.Name, c)
	}
}

func (r dcResult) fields(t *text) {
	t.printf("\"Name\" : %q\n", r.Name)
	printEach(t, "\"Change\" : %q\n", r.Changes)
}

// A linkLine describes the data that one link replicates. From and To are key prefixes, and are
// empty if the link replicates the registry.
type linkLine struct {
	Name        string   `json:"name"`
	From        string   `json:"from,omitempty"`
	To          string   `json:"to,omitempty"`
	State       string   `json:"state"`
	Age         int64    `json:"age"`
	SourceRev   int64    `json:"source_rev"`
	Count       int      `json:"count"`
	DeletesHeld bool     `json:"deletes_held"`
	Held        int      `json:"held,omitempty"`
	Error       string   `json:"error,omitempty"`
	Skipped     int      `json:"skipped,omitempty"`
	Problems    []string `json:"problems,omitempty"`
	// CertificatesExpire is when the first of the link's certificates expires, if it has any.
	CertificatesExpire time.Time `json:"certificates_expire,omitzero"`

	cells []string // the human-readable columns
}

type linksResult struct {
	Links []linkLine `json:"links"`
}

func newLinksResult(copies []linkstate.Copy, now time.Time) linksResult {
	r := linksResult{Links: []linkLine{}}
	for _, c := range copies {
		age := max(0, now.Sub(c.Heard).Truncate(time.Second))
		l := linkLine{
			Name: c.DC, From: c.From, To: c.To, State: c.State(now), Age: int64(age.Seconds()), SourceRev: c.Source.Revision, Count: c.Count,
			DeletesHeld: !c.Replaced.IsZero(), Error: c.Error, Skipped: c.Skipped, Problems: c.Problems(),
			Held: c.Held.Count,
		}
		state, contents := l.State, phrase.Count(c.Count, "instance")
		if c.To != "" {
			contents = fmt.Sprintf("%s from %s in %s", phrase.Count(c.Count, "key"), c.From, c.To)
		}
		switch l.State {
		case linkstate.StateNew:
			l.Age, state = 0, "not copied yet"
		case linkstate.StateStale:
			state, contents = "unheard for "+age.String(), contents+" as last known"
		}
		if c.Expires > 0 {
			l.CertificatesExpire = time.Unix(c.Expires, 0).UTC()
			contents += " (certificates valid until " + l.CertificatesExpire.Format(time.DateOnly) + ")"
		}
		l.cells = []string{c.DC, state, fmt.Sprint("revision ", l.SourceRev), contents, strings.Join(l.Problems, "; ")}
		r.Links = append(r.Links, l)
	}
	return r
}

func (r linksResult) simple(t *text) {
	header, rows := r.table()
	t.heading(len(rows), header...)
	for _, l := range r.Links {
		t.printf("%s\n", strings.TrimSuffix(strings.Join(l.cells, ", "), ", "))
	}
}

func (r linksResult) fields(t *text) {
	for _, l := range r.Links {
		t.printf("\"Name\" : %q\n\"From\" : %q\n\"To\" : %q\n\"State\" : %q\n\"Age\" : %d\n", l.Name, l.From, l.To, l.State, l.Age)
		t.printf("\"SourceRev\" : %d\n\"Count\" : %d\n\"DeletesHeld\" : %t\n\"Error\" : %q\n", l.SourceRev, l.Count, l.DeletesHeld, l.Error)
		if !l.CertificatesExpire.IsZero() {
			t.printf("\"CertificatesExpire\" : %q\n", l.CertificatesExpire.Format(time.RFC3339))
		}
		printEach(t, "\"Problem\" : %q\n", l.Problems)
		t.printf("\n")
	}
}

func (r linksResult) table() (header []string, rows [][]string) {
	for _, l := range r.Links {
		rows = append(rows, l.cells)
	}
	return []string{"data centre", "state", "source", "contents", "problem"}, rows
}
