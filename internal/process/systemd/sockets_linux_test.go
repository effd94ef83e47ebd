package systemd

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOnlyAStaleSocketFileIsReplaced(t *testing.T) {
	for _, folder := range []string{"short", strings.Repeat("long", 40)} {
		var s Store
		path := filepath.Join(t.TempDir(), folder, "api.sock")
		os.Mkdir(filepath.Dir(path), 0o700)
		os.WriteFile(path, []byte("data"), 0o600)
		if _, err := s.Listen("api", "unix", path, 0o660); err == nil || !strings.Contains(err.Error(), "not a socket") {
			t.Fatalf("in place of a file: got %v", err)
		}
		os.Remove(path)
		for range 2 {
			l, err := s.Listen("api", "unix", path, 0o660)
			if err != nil {
				t.Fatal(err)
			}
			if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o660 {
				t.Errorf("got %v, %v, want mode 0660", info, err)
			}
			if _, err := s.Listen("api", "unix", path, 0o660); err == nil || !strings.Contains(err.Error(), "in use by another process") {
				t.Errorf("in place of a live socket: got %v", err)
			}
			l.(*net.UnixListener).SetUnlinkOnClose(false)
			l.Close()
		}
	}
}
