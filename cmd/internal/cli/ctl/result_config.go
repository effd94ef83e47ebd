package ctl

import (
	"strconv"
	"strings"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// The outcomes of "config publish" and "config abort".
const (
	outcomePublished  = "published"
	outcomeUnchanged  = "unchanged"
	outcomePreviewed  = "previewed"
	outcomeWithdrawn  = "withdrawn"
	outcomeSuperseded = "superseded"
	outcomeNoRollout  = "no-rollout"
	outcomeNotStarted = "not-started"
	outcomeUnknown    = "unknown"
)

type rolloutResult struct {
	Key         string           `json:"key"`
	Outcome     string           `json:"outcome"`
	Error       string           `json:"error,omitempty"`
	Revision    int64            `json:"revision,omitempty"`
	Resumed     bool             `json:"resumed,omitempty"`
	Readers     int              `json:"readers"`
	Used        int              `json:"used"`
	Offered     int              `json:"offered"`
	Unasked     int              `json:"unasked,omitempty"`
	Exited      int              `json:"exited,omitempty"`
	Services    []string         `json:"services,omitempty"`
	Left        []string         `json:"left,omitempty"`
	Unconfirmed []string         `json:"unconfirmed,omitempty"`
	Diff        []valuediff.Line `json:"diff,omitempty"`
	Truncated   bool             `json:"truncated,omitempty"`
}

func (r rolloutResult) simple(t *text) {
	switch r.Outcome {
	case outcomePublished:
		t.printf("Published %s at revision %d; %d of %d readers confirmed it.\n", r.Key, r.Revision, r.Used, r.Readers)
	case outcomeUnchanged:
		t.printf("%s already has this value.\n", r.Key)
	case outcomePreviewed:
		t.printf("Nothing was offered. %s has %s.\n", r.Key, phrase.Count(r.Readers, "reader"))
	case outcomeWithdrawn:
		t.printf("%s is unchanged; %d of %d readers used the new value.\n", r.Key, r.Used, r.Readers)
		t.printf("It was offered to %s.\n", phrase.Count(r.Offered, "reader"))
	case outcomeNoRollout:
		t.printf("%s has no rollout in progress.\n", r.Key)
	}
	if r.Exited > 0 {
		t.printf("%s exited normally after being offered the value.\n", phrase.Count(r.Exited, "reader"))
	}
	if len(r.Left) > 0 {
		t.printf("Warning: these readers left, and were not seen to return to the stored value: %s.\n",
			abridgeNames(r.Left))
	}
	if r.Unasked > 0 {
		t.printf("Warning: %s started during the rollout, and got the value without a trial.\n",
			phrase.Count(r.Unasked, "other reader"))
	}

	switch names := abridgeNames(r.Unconfirmed); {
	case len(r.Unconfirmed) == 0:
	case r.Outcome == outcomePublished:
		t.printf("Warning: these readers left as the key was written: %s.\n", names)
	default:
		t.printf("Warning: these readers were not seen to return to the stored value: %s.\n", names)
		t.printf("Restart them, but if 'config status' shows that the stored value fails, first 'put' a good one.\n")
	}
}

func (r rolloutResult) fields(t *text) {
	t.printf("\"Key\" : %q\n\"Outcome\" : %q\n\"Error\" : %q\n", r.Key, r.Outcome, r.Error)
	t.printf("\"Revision\" : %d\n\"Readers\" : %d\n\"Used\" : %d\n", r.Revision, r.Readers, r.Used)
	t.printf("\"Offered\" : %d\n\"Unasked\" : %d\n", r.Offered, r.Unasked)
	t.printf("\"Exited\" : %d\n", r.Exited)
	for _, l := range r.Diff {
		t.printf("\"Diff\" : %q\n", l.Op+" "+l.Text)
	}
	printEach(t, "\"Service\" : %q\n", r.Services)
	printEach(t, "\"Left\" : %q\n", r.Left)
	printEach(t, "\"Unconfirmed\" : %q\n", r.Unconfirmed)
}

type configStatus struct {
	Key string `json:"key"`
	inspect.Setting
}

func (s configStatus) simple(t *text) {
	readers := phrase.Count(len(s.Readers), "reader")
	if s.Revision == 0 {
		t.printf("%s does not exist, and has %s.\n", s.Key, readers)
	} else {
		t.printf("%s is at revision %d, and has %s.\n", s.Key, s.Revision, readers)
	}
	if s.Rollout != nil {
		t.printf("%s\n", s.Rollout.Summary.Text)
	}

	if t.interactive && len(s.Readers) > 0 {
		t.printf("\n")
		t.columns(s.aligned())
		return
	}
	for _, r := range s.Readers {
		t.printf("  %s %s: %s", r.Host, r.Program, r.Summary.Text)
		for _, note := range r.Notes {
			t.printf("; %s", note.Text)
		}
		t.printf("\n")
	}
}

func (s configStatus) fields(t *text) {
	t.printf("\"Key\" : %q\n\"Revision\" : %d\n", s.Key, s.Revision)
	if s.Rollout != nil {
		t.printf("\"Rollout\" : %q\n", s.Rollout.State)
	}
	for _, r := range s.Readers {
		t.printf("\n\"Host\" : %q\n\"Program\" : %q\n\"Uses\" : %q\n", r.Host, r.Program, r.Uses)
		t.printf("\"Revision\" : %d\n", r.Revision)
		printEach(t, "\"Note\" : %q\n", readerNotes(r))
	}
}

func (s configStatus) table() (header []string, rows [][]string) {
	for _, r := range s.Readers {
		notes := strings.Join(readerNotes(r), "; ")
		rows = append(rows, []string{r.Host, r.Program, r.Uses, strconv.FormatInt(r.Revision, 10), notes})
	}
	return []string{"host", "program", "uses", "revision", "notes"}, rows
}

func readerNotes(r inspect.SettingReader) (texts []string) {
	for _, note := range r.Notes {
		texts = append(texts, note.Text)
	}
	return texts
}
