package agent

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/files/vfs"
)

const lockFile = "lock"

// stateFiles has a pattern for every regular file that the agent keeps in the data directory. The
// directory may also hold the operator's own files, which the agent leaves alone. Each test that
// runs an agent fails if the agent has written a file that is missing here.
var stateFiles = []string{
	lockFile, bindingFile, registeredFile, "permits", "etcd-accounts", "*.ticket",
	"*.copy", "*.copy.far", "*.copy.used", "*.copy.retained", "*.journal",
	"lease.json", "lease.json.lock", "lease.json.checks",
	"*-services.json", "services-dir.json", "consul-checks.json", "template-*.json",
	"consul-maintenance.json", "consul-copies.json", "foreign-dns",
}

// isStateFile reports whether name is that of a state file, or of the temporary file that replaces
// one.
func isStateFile(name string) bool {
	return slices.ContainsFunc(stateFiles, func(pattern string) bool {
		matches, _ := filepath.Match(pattern, strings.TrimSuffix(name, ".tmp"))
		return matches
	})
}

// openDataDir creates and locks the data directory. If an entry has the name of a state file but
// the wrong file type, openDataDir renames it.
func (a *agent) openDataDir() error {
	if err := vfs.EnsureDir(vfs.OS(), a.cfg.dataDir); err != nil {
		return err
	}
	a.setAsideUnless(0, lockFile)
	lock, err := vfs.OS().Lock(a.cfg.path(lockFile))
	if errors.Is(err, vfs.ErrLocked) {
		return fmt.Errorf("another agent or a member is using %s: stop that process, or choose another directory", a.cfg.dataDir)
	}
	if err != nil {
		return err
	}
	a.onStop(lock.Close)
	a.setAsideUnless(fs.ModeSocket, controlSocket)
	entries, _ := os.ReadDir(a.cfg.dataDir) // on error, diskProbe reports the problem
	for _, e := range entries {
		if isStateFile(e.Name()) {
			a.setAsideUnless(0, e.Name())
		}
	}
	a.report((&diskProbe{dir: a.cfg.dataDir}).status)
	return nil
}

// setAsideUnless renames an entry of the data directory that is not of the wanted type, such as a
// directory in place of a file. Such an entry could be neither read nor replaced.
func (a *agent) setAsideUnless(want fs.FileMode, name string) {
	path := a.cfg.path(name)
	if info, err := os.Stat(path); err != nil || info.Mode().Type() == want {
		return
	}
	aside := path + statefile.Unusable
	for n := 2; pathExists(aside); n++ {
		aside = fmt.Sprintf("%s%s%d", path, statefile.Unusable, n)
	}
	if err := os.Rename(path, aside); err != nil {
		a.log.Warn("cannot rename a state file that has the wrong file type", "file", path, "error", err)
		return
	}
	a.log.Warn("renamed a state file that had the wrong file type", "file", path, "now", aside)
}

// dataDirPart names the status entry of the data directory.
const dataDirPart = "data-dir"

// reportDamagedFiles adds a problem to the data directory's entry for each damaged file that has
// been set aside. It skips the files that a part has reported itself, together with what was lost.
func (a *agent) reportDamagedFiles(parts []partStatus) {
	i := slices.IndexFunc(parts, func(p partStatus) bool { return p.Name == dataDirPart })
	if i < 0 {
		return
	}
	entries, _ := os.ReadDir(a.cfg.dataDir) // on error, diskProbe reports the problem
	for _, e := range entries {
		suffix := filepath.Ext(e.Name())
		name, path := strings.TrimSuffix(e.Name(), suffix), a.cfg.path(e.Name())
		if suffix != statefile.Damaged && suffix != statefile.Unusable || !isStateFile(name) {
			continue
		}
		if !slices.ContainsFunc(parts, func(p partStatus) bool { return strings.Contains(strings.Join(p.Problems, "\n"), path) }) {
			parts[i].addProblem(false, "%s was damaged and has been renamed, so any state in it is lost: delete %s to clear this message", name, path)
		}
	}
}

// diskProbe tests whether the data directory accepts writes. State files are written only when they
// change, so a full disk could otherwise go unnoticed for a long time.
type diskProbe struct {
	dir string
	mu  sync.Mutex // held while the probe's test file exists
}

func (p *diskProbe) status() partStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := partStatus{Name: dataDirPart, Summary: p.dir}
	path := filepath.Join(p.dir, "probe.tmp")
	err := os.WriteFile(path, make([]byte, 4<<10), 0o600)
	_ = os.Remove(path) // if this fails, the next probe overwrites the file
	if err != nil {
		s.addProblem(false, "state cannot be saved in the data directory, so a restarted agent would have outdated or missing state: %v: free some space or correct the permissions", err)
	}
	entries, _ := os.ReadDir(p.dir) // on error, the write above has reported the problem
	for _, e := range entries {
		// Skip regular files. They were renamed because their contents were invalid; see
		// reportDamagedFiles.
		if name, _, ok := strings.Cut(e.Name(), statefile.Unusable); ok && (!e.Type().IsRegular() || name == controlSocket) {
			s.addProblem(false, "%s had the wrong file type and was renamed, so any state in it is lost: delete %s to clear this message",
				name, filepath.Join(p.dir, e.Name()))
		}
	}
	return s
}
