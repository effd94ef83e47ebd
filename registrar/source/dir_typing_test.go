package source

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAMistypedFileIsRefusedButItsSavedVersionLoads(t *testing.T) {
	onHost(t, func(h *host) {
		const text = "{name: web, ports: {http: 1}, tags: [“a”，b]}"
		h.write("web.yaml", text)
		if err := h.dir.Check(); !strings.Contains(fmt.Sprint(err), "typographic quote") || len(h.reg.Services()) > 0 {
			h.Fatalf("got %v and %d services", err, len(h.reg.Services()))
		}

		// An earlier release accepted the file, and saved it.
		log, state := slog.New(slog.DiscardHandler), filepath.Join(t.TempDir(), "files.json")
		saved := statefile.Table[serviceFile]{Path: state, Log: log, Field: "files"}
		must.Do(h, saved.Save(map[string]serviceFile{"web.yaml": {Data: []byte(text)}}))
		ResumeDir(h.dir.path, state, h.reg, log)
		if len(h.reg.Services()) != 1 {
			h.Errorf("got %d services; want the saved one", len(h.reg.Services()))
		}

		h.request(200, "PUT", "db", "{ports: {http: 2}, tags: [“a”，b]}")
	})
}
