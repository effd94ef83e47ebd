package source

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/rootcmd"
	"github.com/musterhq/muster/internal/yamlfile"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

// DirName is the name of the source Dir.
const DirName = "files"

const (
	pollEvery   = time.Second
	rereadEvery = time.Minute // catches what times and sizes don't show, such as a new owner
)

// Dir registers the services of the files in a folder. A file with a mistake keeps the services of its last good version.
type Dir struct {
	path string
	reg  *registrar.Registrar
	log  *slog.Logger

	mu struct { // held while the folder is read
		sync.Mutex
		good     map[string][]registrar.ServiceConfig // by file
		problems []string
	}
}

// OpenDir reads a folder once. Run follows its changes.
func OpenDir(path string, reg *registrar.Registrar, log *slog.Logger) *Dir {
	d := &Dir{path: path, reg: reg, log: log}
	d.Reload()
	return d
}

// Run polls the folder until ctx ends. It reads a change once two polls agree, so that it doesn't act on a file that is being saved.
func (d *Dir) Run(ctx context.Context) error {
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	var last, read string
	var readAt time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		_, stamp, _ := listFiles(d.path) // Reload reports the error
		if stamp == last && (stamp != read || time.Since(readAt) > rereadEvery) {
			d.Reload()
			read, readAt = stamp, time.Now()
		}
		last = stamp
	}
}

// Check reports the mistakes in the folder's files, and changes nothing.
func (d *Dir) Check() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, errs := d.readLocked()
	// A service may be moving here from the configuration file in the same reload.
	return errors.Join(slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, registrar.ErrDuplicate) })...)
}

// Reload reads the folder now.
func (d *Dir) Reload() {
	d.mu.Lock()
	defer d.mu.Unlock()
	good, errs := d.readLocked()
	if good != nil {
		if err := d.reg.Set(DirName, slices.Concat(slices.Collect(maps.Values(good))...)); err != nil {
			errs = append(errs, err)
		} else {
			d.mu.good = good
		}
	}
	var problems []string
	for _, err := range errs {
		text := strings.ReplaceAll(err.Error(), "\n", "; ")
		if problems = append(problems, text); !slices.Contains(d.mu.problems, text) {
			d.log.Error("service file not applied", "error", text)
		}
	}
	d.mu.problems = problems
}

// Problems lists the files that are not applied, with the reasons.
func (d *Dir) Problems() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.problems
}

// readLocked returns the services by file, or nil if the folder can't be read.
func (d *Dir) readLocked() (good map[string][]registrar.ServiceConfig, errs []error) {
	files, _, err := listFiles(d.path)
	if err != nil {
		return nil, []error{err}
	}
	// Files that have services come first, so that a copy of one doesn't take its instances.
	slices.SortStableFunc(files, func(a, b string) int { return min(1, len(d.mu.good[b])) - min(1, len(d.mu.good[a])) })
	good, owners := map[string][]registrar.ServiceConfig{}, map[discovery.Ref]string{}
	for _, file := range files {
		services, err := d.readFile(file)
		if err != nil {
			errs, services = append(errs, fmt.Errorf("%s: %w", file, err)), d.mu.good[file]
		}
		for _, s := range services {
			ref, _ := d.reg.Vet(DirName, s) // it has passed before
			if owner, taken := owners[ref]; taken {
				errs = append(errs, fmt.Errorf("%s: %s is also defined in %s: give it another id", file, ref, owner))
				continue
			}
			owners[ref], good[file] = file, append(good[file], s)
		}
	}
	return good, errs
}

func (d *Dir) readFile(path string) ([]registrar.ServiceConfig, error) {
	file, err := rootcmd.ReadFile(path)
	if err != nil {
		return nil, err
	}
	services, err := parseFile(strings.ToLower(filepath.Ext(path)), file.Data)
	if err != nil {
		return nil, err
	}
	for i := range services {
		if services[i].Trust = registrar.TrustLocal; file.Untrusted == nil {
			services[i].Trust = registrar.TrustRoot
		}
		if _, err := d.reg.Vet(DirName, services[i]); errors.Is(err, registrar.ErrForbidden) {
			return nil, fmt.Errorf("%w (%w)", err, file.Untrusted)
		} else if err != nil {
			return nil, err
		}
	}
	return services, nil
}

func parseFile(ext string, data []byte) ([]registrar.ServiceConfig, error) {
	switch ext {
	case ".json":
		services, err := consuljson.ParseFile(data)
		if err == nil && len(services) == 0 && !bytes.Contains(bytes.ToLower(data), []byte(`"services"`)) {
			err = errors.New(`the file names no service: write Consul's {"service": …}, or end its name in .yaml for Muster's fields`)
		}
		return services, err
	case ".hcl":
		return nil, errors.New("HCL is not supported: write the service in Consul's JSON or in YAML")
	}
	v, err := yamlfile.Parse(data)
	if err != nil {
		return nil, err
	}
	var file struct {
		Services []registrar.ServiceConfig `yaml:"services"`
	}
	if _, list := v.Field("services"); list {
		err = v.Decode(&file)
	} else if v.Kind != yamlfile.Nothing {
		file.Services = make([]registrar.ServiceConfig, 1)
		err = v.Decode(&file.Services[0])
	}
	if err == nil && file.Services == nil {
		err = errors.New("the file names no service: delete it, or write services: []")
	}
	return file.Services, err
}

// listFiles returns the service files of a folder, and a stamp that changes when they do.
func listFiles(dir string) (files []string, stamp string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err.Error(), err
	}
	var b strings.Builder
	for _, e := range entries {
		if e.Name()[0] == '.' || !slices.Contains([]string{".yaml", ".yml", ".json", ".hcl"}, strings.ToLower(filepath.Ext(e.Name()))) {
			continue
		}
		path := filepath.Join(dir, e.Name())
		if info, err := os.Stat(path); err == nil {
			if !info.Mode().IsRegular() {
				continue
			}
			fmt.Fprintln(&b, info.Size(), info.ModTime().UnixNano(), info.Mode())
		}
		b.WriteString(path)
		files = append(files, path)
	}
	return files, b.String(), nil
}
