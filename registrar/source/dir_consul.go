package source

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry/consuldef"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/registrar/internal/consuljson"
)

// maxNodeChecks is the maximum number of checks that Registrar.SetNodeChecks accepts from one
// source.
const maxNodeChecks = 32

// errEmptied protects against a file that was truncated, for example on a full disk.
var errEmptied = errors.New("the file defines no service, because it has become empty: delete the file to remove its definitions")

// consulParts holds what only files in Consul's formats can contain.
type consulParts struct {
	nodeChecks  []registrar.NodeCheckConfig
	settings    []string // the names of settings for Consul's agent
	unknown     []string // the keys that are neither definitions nor known settings
	significant []consuldef.Setting
	blank       bool
}

// parseConsul parses a file in one of Consul's formats. On success, it reduces Data to the
// definitions, so that Consul's gossip key and tokens are not copied to the state file.
func (f *serviceFile) parseConsul(isHCL bool) error {
	file, err := consuljson.SplitConfig(f.Data, isHCL)
	if err == nil && file.Definitions != nil {
		f.services, f.checks, err = consuljson.ParseFile(file.Definitions)
		if err == nil {
			f.nodeChecks, err = consuljson.ParseNodeChecks(file.Definitions)
		}
	}
	if err != nil {
		return err
	}
	for i := range f.nodeChecks {
		f.nodeChecks[i].Trust = f.trust()
	}
	f.Data, f.settings, f.unknown, f.blank = file.Definitions, file.Settings, file.Unknown, file.Blank
	f.significant = file.Significant
	for _, s := range f.services {
		if s.Consul.TagOverride {
			f.significant = append(f.significant, consuldef.Setting{Name: consuldef.TagOverride, Value: consulID(s)})
		}
	}
	return nil
}

// checkKeys returns an error if parse would skip a part of a definition in one of Consul's formats.
// Like checkTyping, it does not apply to a saved version.
func checkKeys(path string, data []byte) error {
	ext := strings.ToLower(filepath.Ext(path))
	if ext != ".json" && ext != ".hcl" {
		return nil
	}
	file, _ := consuljson.SplitConfig(data, ext == ".hcl") // parse reports the error
	return file.Stray
}

// logSettingsLocked names the skipped keys of each file for which they have changed.
func (d *Dir) logSettingsLocked(files *dirContents) {
	for _, path := range slices.Sorted(maps.Keys(files.good)) {
		if unknown := files.good[path].unknown; len(unknown) > 0 && !slices.Equal(unknown, d.mu.good[path].unknown) {
			d.log.Warn("skipping unknown keys in a service file", "file", path, "keys", strings.Join(unknown, ","),
				"remedy", "if they define services or checks, correct them to service, services, check or checks; "+
					"if the file is in Muster's format, rename it to end in .yaml")
		}
		settings := files.good[path].settings
		if len(settings) == 0 || slices.Equal(settings, d.mu.good[path].settings) {
			continue
		}
		d.log.Info("skipping the settings of Consul's agent", "file", path, "settings", strings.Join(settings, ","))
	}
}

// ConsulSettings lists the settings of Consul's agent in the directory on which applications may
// depend. The Dir applies none of them. It is for Muster's own programs.
func (d *Dir) ConsulSettings() (settings []consuldef.Setting) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, path := range slices.Sorted(maps.Keys(d.mu.good)) {
		for _, s := range d.mu.good[path].significant {
			s.File = path
			settings = append(settings, s)
		}
	}
	return settings
}

// sourceOfNodeCheck returns the source that defines a node check, or "" if none does.
func (d *Dir) sourceOfNodeCheck(id string) string {
	for _, c := range d.reg.NodeChecks() {
		if c.ID == id {
			return c.Source
		}
	}
	return ""
}

// mergeNodeChecks returns the node checks of all files. The checks that already run take
// precedence, so that a new file can neither replace them nor push them over the limit.
func (d *Dir) mergeNodeChecks(files *dirContents) (checks []registrar.NodeCheckConfig, errs []error) {
	type claim struct {
		path  string
		check registrar.NodeCheckConfig
	}
	running := map[string]registrar.NodeCheckConfig{}
	for _, c := range d.reg.NodeChecks() {
		running[c.ID] = c.NodeCheckConfig
	}
	var unchanged, changed, added []claim
	for _, path := range slices.Sorted(maps.Keys(files.good)) {
		for _, c := range files.good[path].nodeChecks {
			switch old, ok := running[c.ID]; {
			case !ok:
				added = append(added, claim{path, c})
			case reflect.DeepEqual(old, c):
				unchanged = append(unchanged, claim{path, c})
			default:
				changed = append(changed, claim{path, c})
			}
		}
	}
	owners := map[string]string{}
	for _, c := range slices.Concat(unchanged, changed, added) {
		if owner, taken := owners[c.check.ID]; taken {
			errs = append(errs, fmt.Errorf("%s: node check %q is also defined in %s: use a different id", c.path, c.check.ID, owner))
		} else if len(checks) == maxNodeChecks {
			return checks, append(errs, fmt.Errorf("%s: node check %q and those after it are ignored: at most %d are allowed in a directory", c.path, c.check.ID, maxNodeChecks))
		} else if err := d.reg.VetNodeCheck(DirName, c.check); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", c.path, err))
		} else {
			owners[c.check.ID], checks = c.path, append(checks, c.check)
		}
	}
	return checks, errs
}
