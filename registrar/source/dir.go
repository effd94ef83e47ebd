package source

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/process/trustedexec"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

// DirName is the source name of services loaded by a [Dir].
const DirName = "files"

const (
	pollEvery = time.Second
	// rereadEvery is how often all files are read even if they look unchanged. This catches changes
	// that affect neither size nor modification time, such as a new owner.
	rereadEvery = time.Minute
)

// Dir registers the services defined by the files in a directory. If a file becomes invalid, the
// services of its last good version stay registered.
type Dir struct {
	path string
	reg  *registrar.Registrar
	log  *slog.Logger
	// state holds the service files by base name, because the path of their directory may change.
	state statefile.Table[serviceFile]

	mu struct { // held while the directory is read
		sync.Mutex
		good map[string]serviceFile // the last valid version of each file, by path
		// True if the field good has changes that are not yet in the state file.
		unsaved  bool
		problems []string
	}
}

// OpenDir loads a directory once. Call [Dir.Run] to follow its changes.
func OpenDir(path string, reg *registrar.Registrar, log *slog.Logger) *Dir {
	return ResumeDir(path, "", reg, log)
}

// ResumeDir is like OpenDir, but keeps state in stateFile across restarts: the last good version of
// each file, and which file owns each instance.
func ResumeDir(path, stateFile string, reg *registrar.Registrar, log *slog.Logger) *Dir {
	d := &Dir{path: path, reg: reg, log: log, state: statefile.Table[serviceFile]{
		File:  statefile.File{Path: stateFile, Loss: "the last valid versions of service files may be lost", Log: log},
		Field: "files",
	}}
	saved := d.state.Load()
	d.mu.good = make(map[string]serviceFile, len(saved))
	state, err := trustedexec.ReadFile(stateFile)
	trusted := err == nil && state.Untrusted == nil
	for name, file := range saved {
		file.Trusted = file.Trusted && trusted
		if file.parse(name) != nil {
			file.services, file.checks, file.nodeChecks = nil, nil, nil
		}
		d.mu.good[filepath.Join(path, filepath.Base(name))] = file
	}
	d.Reload()
	return d
}

// Run polls the directory until ctx is done. It loads a change only after two consecutive polls see
// the same files, so that it does not read a file that is still being written.
func (d *Dir) Run(ctx context.Context) error {
	var last, read, readConflicts string
	var readAt time.Time
	for range retry.Ticks(ctx, pollEvery) {
		_, stamp, _ := listFiles(d.path) // Reload reports the error
		conflicts := d.conflictStamp()
		if stamp == last && (stamp != read || conflicts != readConflicts || time.Since(readAt) > rereadEvery) {
			d.Reload()
			read, readConflicts, readAt = stamp, conflicts, time.Now()
		}
		last = stamp
	}
	return nil
}

// conflictStamp returns a string that tracks the other sources whose instances conflict with one of
// the directory's files. The string changes whenever such a source adds or removes an instance
// or a node check.
func (d *Dir) conflictStamp() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	awaited := map[string]bool{}
	for _, file := range d.mu.good {
		if file.YieldedTo != "" {
			awaited[file.YieldedTo] = d.reg.Awaits(file.YieldedTo)
		}
	}
	if len(awaited) == 0 {
		return ""
	}
	var refs []registry.Ref
	for _, s := range d.reg.Services() {
		if _, ok := awaited[s.Instance.Source]; ok {
			refs = append(refs, s.Instance.Ref())
		}
	}
	var nodeChecks []string
	for _, c := range d.reg.NodeChecks() {
		if _, ok := awaited[c.Source]; ok {
			nodeChecks = append(nodeChecks, c.ID)
		}
	}
	return fmt.Sprint(awaited, refs, nodeChecks)
}

// Check validates the directory's files without applying them, and returns all their errors joined.
// If an invalid file has no earlier valid version, its error is an [fs.PathError] whose Op is
// "load".
func (d *Dir) Check() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	files, errs := d.readLocked()
	if files != nil {
		for i, path := range files.neverGood {
			errs[i] = &fs.PathError{Op: "load", Path: path, Err: errors.Unwrap(errs[i])}
		}
		_, more := d.merge(files)
		_, ofNode := d.mergeNodeChecks(files)
		errs = slices.Concat(errs, more, ofNode)
	}
	// Ignore ErrDuplicate. A service is briefly defined twice if this reload moves it from the
	// configuration file to this directory.
	return errors.Join(slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, registrar.ErrDuplicate) })...)
}

// Reload loads the directory immediately.
func (d *Dir) Reload() {
	d.mu.Lock()
	defer d.mu.Unlock()
	files, errs := d.readLocked()
	if files != nil {
		services, more := d.merge(files)
		nodeChecks, ofNode := d.mergeNodeChecks(files)
		errs = slices.Concat(errs, more, ofNode)
		if !d.mu.unsaved {
			d.mu.unsaved = !maps.EqualFunc(files.good, d.mu.good, func(a, b serviceFile) bool { return reflect.DeepEqual(a, b) })
		}
		d.logSettingsLocked(files)
		// Set the node checks first, so that no new service gets traffic without them.
		if err := errors.Join(d.reg.SetNodeChecks(DirName, nodeChecks), d.reg.HoldBack(DirName, files.strayChecks()), d.reg.Set(DirName, services)); err != nil {
			errs = append(errs, err)
		} else {
			d.mu.good = files.good
		}
	}
	if d.mu.unsaved {
		byName := make(map[string]serviceFile, len(d.mu.good))
		for path, file := range d.mu.good {
			byName[filepath.Base(path)] = file
		}
		err := d.state.Save(byName)
		d.mu.unsaved = err != nil
		if err != nil {
			errs = append(errs, fmt.Errorf("cannot save the last valid version of each service file for use after a restart: %w: free some disk space", err))
		}
	}
	var problems []string
	for _, err := range errs {
		text := strings.ReplaceAll(err.Error(), "\n", "; ")
		if problems = append(problems, text); !slices.Contains(d.mu.problems, text) {
			d.log.Error("cannot apply a service file", "error", text)
		}
	}
	d.mu.problems = problems
}

// Problems lists the files that are not applied, with the reasons.
func (d *Dir) Problems() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Concat(d.mu.problems, d.state.Problems())
}

// dirContents is the result of reading all files.
type dirContents struct {
	good map[string]serviceFile // the last valid version of each file, by path
	// The map unloaded records the files that define checks but could not be loaded. The key is the
	// ID of the checked service, and the value is the file's path.
	unloaded map[string]string
	// The field refused holds the IDs of the services that are defined in rejected files.
	refused map[string]bool
	// neverGood holds the paths of the rejected files that have no earlier valid version to fall
	// back on. Each map key is an index into the errors that readLocked returns, and identifies
	// that file's error.
	neverGood map[int]string
}

// readLocked returns the last good version of each file, or nil if the directory cannot be read.
func (d *Dir) readLocked() (files *dirContents, errs []error) {
	paths, _, err := listFiles(d.path)
	if err != nil {
		return nil, []error{err}
	}
	files = &dirContents{good: map[string]serviceFile{}, unloaded: map[string]string{}, refused: map[string]bool{}, neverGood: map[int]string{}}
	unapplied := map[string]serviceFile{}
	keepPrevious := func(path string, file serviceFile, err error) {
		for _, s := range file.services {
			files.refused[consulID(s)] = true
		}
		previous := d.mu.good[path]
		previous.YieldedTo = file.YieldedTo
		if len(previous.Data) == 0 {
			files.neverGood[len(errs)] = path
		}
		files.good[path], errs = previous, append(errs, fmt.Errorf("%s: %w", path, err))
		if _, again := unapplied[path]; !again {
			unapplied[path] = file
		}
	}
	for _, path := range paths {
		file, err := d.readFile(path)
		if other := d.mu.good[path].YieldedTo; err == nil && d.reg.Awaits(other) {
			file.YieldedTo = other
			err = fmt.Errorf("an instance or node check was %w by the source %q before the restart", registrar.ErrDuplicate, other)
		}
		file.Owns = d.mu.good[path].Owns
		if err != nil {
			keepPrevious(path, file, err)
		} else {
			files.good[path] = file
		}
	}
	for _, path := range paths {
		file := files.good[path]
		if i := slices.IndexFunc(file.checks, func(c consuljson.ExternalCheck) bool { return !files.defines(c.ServiceID) }); i >= 0 {
			keepPrevious(path, file, fmt.Errorf("check %q: no file in this directory defines the service ID %q: correct service_id",
				file.checks[i].Check.ID, file.checks[i].ServiceID))
		}
	}
	withChecks := slices.DeleteFunc(slices.Clone(paths), func(path string) bool { return len(files.good[path].checks) == 0 })
	for _, path := range paths {
		for _, s := range files.good[path].services {
			for { // each iteration reverts one invalid file to its last good version
				culprit, err := d.vetChecksLocked(files, s, path, withChecks)
				if err != nil {
					keepPrevious(culprit, files.good[culprit], err)
				}
				if err == nil || culprit == path {
					break
				}
			}
		}
	}
	for _, path := range paths {
		if file, ok := unapplied[path]; ok {
			files.noteUnloaded(path, file)
		}
	}
	return files, errs
}

// vetChecksLocked tests whether the service s stays valid when the checks from the files in paths
// are added to it. The parameter home is the path of the file that defines s. If s becomes invalid,
// vetChecksLocked returns the path of the changed file that causes the error.
func (d *Dir) vetChecksLocked(files *dirContents, s registrar.ServiceConfig, home string, paths []string) (culprit string, err error) {
	changed := func(path string) bool {
		now, before := files.good[path], d.mu.good[path]
		return now.Trusted != before.Trusted || !bytes.Equal(now.Data, before.Data)
	}
	for _, changedFiles := range []bool{false, true} {
		for _, path := range paths {
			file := files.good[path]
			next := file.addChecks(s)
			if len(next.Checks) == len(s.Checks) || changed(path) != changedFiles {
				continue
			}
			switch _, err := d.reg.Vet(DirName, next); {
			case err == nil || errors.Is(err, registrar.ErrDuplicate):
				s = next
			case changedFiles:
				return path, err
			case changed(home):
				return home, err
			}
		}
	}
	return "", nil
}

// readFile reads and validates a service file. It returns the file's data even if the file is
// invalid.
func (d *Dir) readFile(path string) (serviceFile, error) {
	read, err := trustedexec.ReadFile(path)
	if err != nil {
		return serviceFile{}, err
	}
	file, err := d.vetFile(path, read)
	return file, explainFormat(path, read.Data, err)
}

// vetFile parses and validates the contents of a service file.
func (d *Dir) vetFile(path string, read trustedexec.File) (serviceFile, error) {
	file := serviceFile{Data: read.Data, Format: formatCurrent, Trusted: read.Untrusted == nil}
	invalid := file.parse(path)
	if err := cmp.Or(checkKeys(path, read.Data), invalid, checkTyping(path, read.Data)); err != nil {
		file.Data = read.Data // noteUnloaded also needs the parts that parse has dropped
		return file, err
	}
	if previous := d.mu.good[path]; file.blank && len(previous.services)+len(previous.checks)+len(previous.nodeChecks) > 0 {
		return file, errEmptied
	}
	// Report a duplicate only if there is no other error, because a reload may resolve the
	// duplicate.
	var duplicate error
	for _, c := range file.nodeChecks {
		switch err := d.reg.VetNodeCheck(DirName, c); {
		case errors.Is(err, registrar.ErrForbidden):
			return file, fmt.Errorf("%w (%w)", err, read.Untrusted)
		case errors.Is(err, registrar.ErrDuplicate):
			if duplicate == nil {
				file.YieldedTo, duplicate = d.sourceOfNodeCheck(c.ID), err
			}
		case err != nil:
			return file, err
		}
	}
	for _, s := range file.services {
		switch ref, err := d.reg.Vet(DirName, s); {
		case errors.Is(err, registrar.ErrForbidden):
			return file, fmt.Errorf("%w (%w)", err, read.Untrusted)
		case errors.Is(err, registrar.ErrDuplicate):
			if duplicate == nil {
				file.YieldedTo, duplicate = d.sourceOf(ref), err
			}
		case err != nil:
			return file, err
		}
	}
	return file, duplicate
}

// sourceOf returns the source that defines an instance, or "" if the registrar's configuration
// defines it.
func (d *Dir) sourceOf(ref registry.Ref) string {
	for _, s := range d.reg.Services() {
		if s.Instance.Ref() == ref {
			return s.Instance.Source
		}
	}
	return ""
}
