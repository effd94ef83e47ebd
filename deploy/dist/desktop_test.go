package main

import (
	"archive/zip"
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDesktopArchivesAreReproducible(t *testing.T) {
	t.Parallel()
	for system, file := range map[string]string{"darwin": "*.tar.gz", "windows": "*.zip"} {
		r, err := readRelease(binary)
		if err != nil {
			t.Fatal(err)
		}
		r.os = system
		var made [2][]byte
		for i := range made {
			dir := t.TempDir()
			if err := r.writeDesktop(dir, binary); err != nil {
				t.Fatal(err)
			}
			path := only(t, dir, file)
			if made[i], err = os.ReadFile(path); err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(filepath.Base(path), "-"+system+"-") {
				t.Errorf("%s doesn't say that it is for %s", path, system)
			}
		}
		if !bytes.Equal(made[0], made[1]) {
			t.Errorf("%s: the archives of two builds differ", system)
		}
		if system != "windows" {
			continue
		}
		z, err := zip.NewReader(bytes.NewReader(made[0]), int64(len(made[0])))
		if err != nil {
			t.Fatal(err)
		}
		var names []string
		for _, f := range z.File {
			names = append(names, filepath.Base(f.Name))
		}
		if strings.Join(names, " ") != "CHANGELOG.md LICENSES.txt muster.exe" {
			t.Errorf("the archive for Windows has %q", names)
		}
	}
}
