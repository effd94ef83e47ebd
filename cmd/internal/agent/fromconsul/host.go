package fromconsul

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// A host holds what Consul's agent lists and what it has saved, by ID.
//
// Neither is enough. The API lacks the definitions of checks and the times of writes, and leaves entries
// out during a reload or for a narrow token. The files lack the current state.
type host struct {
	name     string
	services map[string]definition
	checks   map[string]check

	savedServices, savedChecks, savedReports map[string]savedFile
}

// A savedFile is a service, a check or a TTL check's last report in Consul's data directory.
type savedFile struct {
	Service struct{ ID string }
	Check   check
	ChkType definition
	CheckID string

	written time.Time
}

func readHost(ctx context.Context, consul *api, dir string) (h host, _ error) {
	self, err := consul.identify(ctx)
	if err != nil {
		return h, err
	}
	if err := checkDataDir(dir, self.Config.NodeID); err != nil {
		return h, err
	}
	h.name = self.Config.NodeName

	// The reports come first, so that an old status never gets the time of a newer report.
	if h.savedReports, err = readFiles(filepath.Join(dir, "checks", "state")); err != nil {
		return h, err
	}
	if err := consul.get(ctx, "agent/services", &h.services); err != nil {
		return h, err
	}
	if err := consul.get(ctx, "agent/checks", &h.checks); err != nil {
		return h, err
	}
	if h.savedChecks, err = readFiles(filepath.Join(dir, "checks")); err != nil {
		return h, err
	}
	h.savedServices, err = readFiles(filepath.Join(dir, "services"))
	return h, err
}

// checkDataDir returns an error unless dir belongs to a Consul agent, which has nodeID if that is set.
func checkDataDir(dir, nodeID string) error {
	_, err := os.Stat(filepath.Join(dir, "serf"))
	switch {
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: use sudo", err)
	case err != nil:
		return fmt.Errorf("%s is not the data directory of a Consul agent: specify its data_dir", dir)
	}

	saved, err := os.ReadFile(filepath.Join(dir, "node-id")) // missing if the ID is configured
	if err == nil && nodeID != "" && !strings.EqualFold(strings.TrimSpace(string(saved)), nodeID) {
		return fmt.Errorf("%s belongs to another agent than the one that answers: check CONSUL_HTTP_ADDR", dir)
	}
	return nil
}

func readFiles(dir string) (map[string]savedFile, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	files := map[string]savedFile{}
	for _, entry := range entries {
		if !entry.Type().IsRegular() || strings.HasSuffix(entry.Name(), "tmp") {
			continue
		}
		info, statErr := entry.Info()
		data, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err = cmp.Or(statErr, err); errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, err
		}

		file := savedFile{written: info.ModTime()}
		if json.Unmarshal(data, &file) == nil { // Consul skips a damaged file too
			files[cmp.Or(file.Service.ID, file.Check.CheckID, file.CheckID)] = file
		}
	}
	return files, nil
}
