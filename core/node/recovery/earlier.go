package recovery

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/files/vfs"
)

// keepEarlier frees the name datadir.BeforeRecovery. The snapshot of an earlier recovery gets the lowest
// unused number, because it may be the only copy of that cluster's history.
func keepEarlier(fs vfs.FS, dir string) error {
	saved := filepath.Join(dir, datadir.BeforeRecovery)
	if _, err := fs.Stat(saved); errors.Is(err, os.ErrNotExist) {
		return nil
	}

	for n := 1; ; n++ {
		kept := filepath.Join(dir, fmt.Sprintf("%s%d.db", datadir.EarlierRecovery, n))
		switch _, err := fs.Stat(kept); {
		case errors.Is(err, os.ErrNotExist):
			return errors.Join(fs.Rename(saved, kept), fs.SyncDir(dir))
		case err != nil:
			return err
		}
	}
}
