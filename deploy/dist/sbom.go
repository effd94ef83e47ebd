package main

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/CycloneDX/cyclonedx-go"
	"golang.org/x/mod/module"
)

// writeSBOM writes the binary's software bill of materials in CycloneDX format.
func (r *release) writeSBOM(path string) error {
	component := func(kind cyclonedx.ComponentType, name, version string) cyclonedx.Component {
		url := "pkg:golang/" + name + "@" + version
		return cyclonedx.Component{Type: kind, Name: name, Version: version, PackageURL: url, BOMRef: url}
	}
	bom := cyclonedx.NewBOM()
	self := component(cyclonedx.ComponentTypeApplication, r.info.Main.Path, "v"+r.version)
	bom.Metadata = &cyclonedx.Metadata{Timestamp: r.time.Format("2006-01-02T15:04:05Z"), Component: &self}
	parts := []cyclonedx.Component{component(cyclonedx.ComponentTypeLibrary, "stdlib", strings.TrimPrefix(r.info.GoVersion, "go"))}
	for _, m := range r.modules() {
		parts = append(parts, component(cyclonedx.ComponentTypeLibrary, m.Path, m.Version))
	}
	bom.Components = &parts
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := cyclonedx.NewBOMEncoder(f, cyclonedx.BOMFileFormatJSON).SetPretty(true).Encode(bom); err != nil {
		return err
	}
	return f.Close()
}

// modules returns the modules that are linked into the binary.
func (r *release) modules() []*debug.Module {
	all := slices.Clone(r.info.Deps)
	for i, m := range all {
		if m.Replace != nil {
			all[i] = m.Replace
		}
	}
	return all
}

// licences returns the licence texts of Muster and of all linked code, which must be redistributed
// with the binary.
func (r *release) licences() ([]byte, error) {
	own, err := os.ReadFile("../../LICENSE")
	if err != nil {
		return nil, err
	}
	where, err := output(cmp.Or(os.Getenv("GO"), "go"), "env", "GOROOT", "GOMODCACHE")
	if err != nil {
		return nil, err
	}
	goroot, cache, _ := strings.Cut(strings.TrimSpace(string(where)), "\n")
	var order []string // licence texts, in order of first use
	users := map[string][]string{}
	add := func(name, dir string) error {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return fmt.Errorf("licence of %s: %w", name, err)
		}
		found := false
		for _, e := range entries {
			if e.IsDir() || !regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice)`).MatchString(e.Name()) {
				continue
			}
			text, err := os.ReadFile(filepath.Join(dir, e.Name()))
			if err != nil {
				return err
			}
			found = true
			if users[string(text)] == nil {
				order = append(order, string(text))
			}
			users[string(text)] = append(users[string(text)], name)
		}
		if !found {
			return fmt.Errorf("%s has no licence in %s: check that it may be redistributed", name, dir)
		}
		return nil
	}
	if err := add("Go's standard library", goroot); err != nil {
		return nil, err
	}
	for _, m := range r.modules() {
		path, err := module.EscapePath(m.Path)
		if err != nil {
			return nil, err
		}
		version, err := module.EscapeVersion(m.Version)
		if err != nil {
			return nil, err
		}
		if err := add(m.Path, filepath.Join(cache, path+"@"+version)); err != nil {
			return nil, err
		}
	}
	var all bytes.Buffer
	fmt.Fprintf(&all, "Muster\n\n%s", own)
	for _, text := range order {
		fmt.Fprintf(&all, "\n%s\n%s\n\n%s", strings.Repeat("-", 78), strings.Join(users[text], "\n"), text)
	}
	console, err := os.ReadFile("../../cmd/internal/console/dist/licenses.txt")
	fmt.Fprintf(&all, "\n%s\nThe web console's libraries\n\n%s", strings.Repeat("-", 78), console)
	return all.Bytes(), err
}
