package template

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/testutil/must"
)

// In a UTF-16 template, the {{...}} actions would not be recognised, so the template's raw text
// would be installed.
func TestATemplateInUTF16IsRefused(t *testing.T) {
	source := filepath.Join(t.TempDir(), "in")
	must.Get(0, os.WriteFile(source, []byte("\xff\xfe{\x00{\x00"), 0o600))
	if err := Validate([]File{{Source: source, Dest: "out"}}); !errors.Is(err, textfile.ErrUTF16) {
		t.Error(err)
	}
}
