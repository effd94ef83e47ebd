package statefile

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

func TestLoadSalvagesReadableEntries(t *testing.T) {
	for _, c := range []struct {
		content, want string
		damaged       bool
	}{
		{`{"version":1,"items":{"a":1,"b":2},"later":[1]}`, "map[a:1 b:2]", false},
		{`{"version":1,"items":null}`, "map[]", false},
		{`{"version":1,"items":{"a":1,"b":"x","c":3}}`, "map[a:1 c:3]", true},
		{`{"version":1,"items":{"a":1,"b`, "map[a:1]", true},
		{`{"version":1,"items":{"a":1}`, "map[a:1]", true},
		{`{"items":{"a":1},"version":2}`, "map[]", true},
		{`[]`, "map[]", true},
		{"\x00\x00", "map[]", true},
		{``, "map[]", true},
	} {
		table := Table[int]{
			Path: filepath.Join(t.TempDir(), "state"), Log: slog.New(slog.DiscardHandler), Field: "items",
		}
		if err := os.WriteFile(table.Path, []byte(c.content), 0o600); err != nil {
			t.Fatal(err)
		}
		for range 2 { // the salvaged entries survive another restart
			if got := fmt.Sprint(table.Load()); got != c.want {
				t.Errorf("%q: got %s, want %s", c.content, got, c.want)
			}
		}
		kept, _ := os.ReadFile(table.Path + Damaged)
		if problems := table.Problems(); (len(problems) == 1) != c.damaged || c.damaged && string(kept) != c.content {
			t.Errorf("%q: problems %q, set aside %q", c.content, problems, kept)
		}
	}
}
