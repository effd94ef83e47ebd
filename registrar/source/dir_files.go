package source

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

// The versions of Muster's format in which a saved file can be written. Each file has its own,
// because the last valid version of an invalid file outlasts an upgrade.
const (
	formatExitOneWarns = iota // up to release 0.10.0: an exec check warns with exit code 1
	formatCurrent
)

// serviceFile holds the last valid version of a file that defines services. Its exported fields are
// saved across restarts.
type serviceFile struct {
	Data []byte `json:"data,omitempty"`
	// Format is the version of Muster's format that applied when the file was read.
	Format int `json:"format,omitempty"`
	// Trusted records that only root could change the file.
	Trusted bool `json:"trusted,omitempty"`
	// Owns lists the instances that belong to this file. If another file defines one of them too,
	// this file's definition wins.
	Owns []string `json:"owns,omitempty"`
	// YieldedTo is the name of another source that already defines one of the instances or node
	// checks in this file's current version. It is empty if there is no such conflict.
	YieldedTo string `json:"yielded_to,omitempty"`

	services []registrar.ServiceConfig
	checks   []consuljson.ExternalCheck
	consulParts
}

// parse fills in the services and checks from Data.
func (f *serviceFile) parse(path string) (err error) {
	switch strings.ToLower(filepath.Ext(path)) {
	case ".json":
		err = f.parseConsul(false)
	case ".hcl":
		err = f.parseConsul(true)
	default:
		err = f.parseOwn()
	}
	for i := range f.services {
		f.services[i].Trust = f.trust()
	}
	return err
}

// parseOwn parses a file in Muster's format, with the meaning that f.Format gives it.
func (f *serviceFile) parseOwn() (err error) {
	if f.Format > formatCurrent {
		return fmt.Errorf("format version %d is unknown", f.Format)
	}

	f.services, err = parseYAML(f.Data)
	for _, s := range f.services {
		for i, c := range s.Checks {
			if c.Exec != nil && f.Format == formatExitOneWarns {
				s.Checks[i].WarnCodes = &[]int{1}
			}
		}
	}
	return err
}

// checkTyping returns an error if a file in Muster's format is evidently mistyped. It is not a part
// of parse, because a saved last valid version must load even if an earlier release accepted it.
func checkTyping(path string, data []byte) error {
	if ext := strings.ToLower(filepath.Ext(path)); ext == ".json" || ext == ".hcl" {
		return nil
	}
	v, _ := yamlfile.Parse(data) // parse reports the error
	return v.CheckTyping(nil)
}

// explainFormat returns err, the reason for refusing a file. If the file was read in Consul's format
// but is written in Muster's, the result says so.
func explainFormat(path string, data []byte, err error) error {
	if err == nil || !strings.EqualFold(filepath.Ext(path), ".json") ||
		errors.Is(err, registrar.ErrDuplicate) || errors.Is(err, registrar.ErrForbidden) {
		return err
	}
	services, notOurs := parseYAML(data)
	if notOurs != nil || len(services) == 0 || services[0].Name == "" || errors.Is(err, consuljson.ErrNoDefinition) {
		return err
	}
	return fmt.Errorf("rename the file to end in .yaml if it is in Muster's format; "+
		"a .json file is read in Consul's format, in which it is invalid: %w", err)
}

func (f *serviceFile) trust() registrar.Trust {
	if f.Trusted {
		return registrar.TrustRoot
	}
	return registrar.TrustLocal
}

func parseYAML(data []byte) ([]registrar.ServiceConfig, error) {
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
		err = errors.New("the file defines no service: delete it, or set its content to 'services: []'")
	}
	return file.Services, yamlfile.Explain(data, err)
}

// listFiles returns the service files in dir. It also returns a string, stamp, that changes
// whenever the files change.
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
