package template

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

// Without decoding, the {{...}} actions would not be recognised, so the template's raw text would
// be installed.
func TestTheActionsOfATemplateInUTF16AreParsed(t *testing.T) {
	source := filepath.Join(t.TempDir(), "in")
	must.Get(0, os.WriteFile(source, []byte("\xff\xfe{\x00{\x00"), 0o600))
	err := Validate([]File{{Source: source, Dest: "out"}})
	if err == nil || !strings.Contains(err.Error(), "unclosed action") {
		t.Errorf("got %v, want an unclosed action", err)
	}
}
