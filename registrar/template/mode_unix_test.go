//go:build unix

package template

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

// installedMode installs a rendering of f, and returns the mode of its file.
func installedMode(t *testing.T, f File, content string) fs.FileMode {
	t.Helper()
	j := must.Get(prepare(f))
	must.Get(0, j.loadErr)
	must.Get(j.install(t.Context(), []byte(content), func() {}))
	return must.Get(os.Stat(f.Dest)).Mode()
}

func TestNewFileIsPrivateIfItsTemplateCanReadKeys(t *testing.T) {
	for _, umask := range []int{0, 0o077} {
		before := syscall.Umask(umask) // parallel tests begin only after this one
		for text, want := range map[string]fs.FileMode{
			`key {{"key"}} {{/* key */}}`:                        0o644,
			`{{range $key := service "web"}}{{$key.key}}{{end}}`: 0o644,
			`{{define "a"}}{{services}}{{end}}{{template "a"}}`:  0o644,
			`{{key "a"}}`:                0o640,
			`{{"a" | config | toUpper}}`: 0o640,
			`{{range service "web"}}{{keyOrDefault .ID ""}}{{end}}`:      0o640,
			`{{if services}}{{else if keyExists "a"}}{{end}}`:            0o640,
			`{{with $v := ls "a"}}{{end}}`:                               0o640,
			`{{(index (safeTree "a") 0).Value}}`:                         0o640,
			`{{define "a"}}{{tree "a"}}{{end}}{{executeTemplate "a"}}`:   0o640,
			`{{define "a"}}{{.}}{{end}}{{template "a" (safeLs "a")}}`:    0o640,
			`{{block "a" .}}{{with 0}}{{else}}{{key "a"}}{{end}}{{end}}`: 0o640,
		} {
			f := File{Contents: text, Dest: filepath.Join(t.TempDir(), "out")}
			if got := installedMode(t, f, "x"); got != want {
				t.Errorf("%s under the umask %03o: got %v, want %v", text, umask, got, want)
			}
		}
		syscall.Umask(before)
	}
}

func TestPermsAndExistingFilesKeepTheirModes(t *testing.T) {
	dest := filepath.Join(t.TempDir(), "out")
	if got := installedMode(t, File{Contents: `{{key "a"}}`, Dest: dest, Perms: "0664"}, "first"); got != 0o664 {
		t.Errorf("with perms: got %v", got)
	}
	if got := installedMode(t, File{Contents: `{{key "a"}}`, Dest: dest}, "second"); got != 0o664 {
		t.Errorf("for an existing file: got %v", got)
	}
}
