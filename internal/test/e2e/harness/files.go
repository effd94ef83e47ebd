package harness

import (
	"os"
	"path/filepath"
	"testing"
)

// WriteFile writes a file in a new temporary directory, and returns its path.
func WriteFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// ReadFile is like Read, but returns a string.
func ReadFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// Read returns the contents of a file, which must exist.
func Read(t *testing.T, file string) []byte { t.Helper(); return Must[[]byte](t)(os.ReadFile(file)) }
