package pki

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/files/vfs"
)

func TestAuthorityFilesAreSyncedAndKeyIsNeverReplaced(t *testing.T) {
	var fileSyncs, dirSyncs int
	disk = vfs.NewFault(vfs.OS(), func(op vfs.Op) error {
		switch op.Kind {
		case vfs.OpSync:
			fileSyncs++
		case vfs.OpSyncDir:
			dirSyncs++
		default:
		}
		return nil
	})
	t.Cleanup(func() { disk = vfs.OS() })
	dir := t.TempDir()
	cert, key := filepath.Join(dir, "ca.crt"), filepath.Join(dir, "ca.key")
	first, err1 := NewAuthority("first", time.Hour)
	second, err2 := NewAuthority("second", time.Hour)
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(first.SaveNew(cert, key), first.Revoke(filepath.Join(dir, "crl"), cert)); err != nil {
		t.Fatal(err)
	}
	if fileSyncs != 3 || dirSyncs != 3 {
		t.Errorf("%d file syncs and %d directory syncs for 3 files", fileSyncs, dirSyncs)
	}
	if err := second.SaveNew(cert, key); !errors.Is(err, os.ErrExist) {
		t.Errorf("saving over an authority: %v, want %v", err, os.ErrExist)
	}
	if a, err := LoadAuthority(cert, key); err != nil || !a.cert.Equal(first.cert) {
		t.Errorf("the first authority did not survive: %v", err)
	}
}
