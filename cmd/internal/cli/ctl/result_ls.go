package ctl

import (
	"time"
	"unicode/utf8"

	"github.com/musterhq/muster/cmd/internal/support/columns"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

type lsResult struct {
	Entries       []levelEntry
	keysOnly, hex bool
}

func (r lsResult) simple(t *text) {
	if !r.keysOnly {
		t.list(r)
		return
	}
	for _, e := range r.Entries {
		t.key(e.Key)
	}
}

func (r lsResult) fields(t *text) {
	for _, e := range r.Entries {
		if e.Folder {
			t.printf("\"Folder\" : %q\n\"Keys\" : %d\n\n", e.Key, e.Count)
			continue
		}
		t.printf("\"Key\" : %q\n\"Size\" : %d\n\"ModRevision\" : %d\n", e.Key, e.Size, e.ModRev)
		if !e.Time.IsZero() {
			t.printf("\"Changed\" : %q\n", e.changed())
		}
		t.printf("\n")
	}
}

// changed formats the time of a key's last change, or returns "-".
func (e levelEntry) changed() string {
	if e.Time.IsZero() {
		return "-"
	}
	return e.Time.UTC().Format(time.RFC3339)
}

func (r lsResult) table() (header []string, rows [][]string) {
	for _, e := range r.Entries {
		name := string(e.Key)
		if r.hex {
			name = hexBytes(e.Key)
		}
		if e.Folder {
			rows = append(rows, []string{name, decimal(e.Count), "-", "-"})
		} else {
			rows = append(rows, []string{name, "-", decimal(e.Size), e.changed()})
		}
	}
	return []string{"name", "keys", "size", "changed"}, rows
}

func (r lsResult) aligned() columns.Table {
	t := tabulate(r, kinds{"keys": columns.Number, "size": columns.Number})
	now := time.Now()
	for i, e := range r.Entries {
		if e.Folder {
			continue
		}
		if e.Time.After(now) { // the member's clock is ahead
			e.Time = now
		}
		t.Rows[i][2], t.Rows[i][3] = phrase.BinaryBytes(e.Size), relativeTime(e.Time, now)
	}
	return t
}

func (r lsResult) json(bool) any {
	type entry struct {
		Name string `json:"name"`
		// Exact is set if the name is not UTF-8, which a JSON string cannot hold.
		Exact   []byte    `json:"name_base64,omitempty"`
		Folder  bool      `json:"folder"`
		Keys    int64     `json:"keys,omitempty"`
		Size    *int64    `json:"size,omitempty"`
		ModRev  int64     `json:"mod_revision,omitempty"`
		Changed time.Time `json:"changed,omitzero"`
	}
	entries := make([]entry, len(r.Entries))
	for i, e := range r.Entries {
		entries[i] = entry{Name: string(e.Key), Folder: e.Folder, Keys: e.Count, ModRev: e.ModRev, Changed: e.Time}
		if !utf8.Valid(e.Key) {
			entries[i].Exact = e.Key
		}
		if !e.Folder {
			entries[i].Size = new(e.Size)
		}
	}
	return map[string]any{"entries": entries}
}
