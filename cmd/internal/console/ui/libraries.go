package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
)

const (
	thirdParty = "third_party"
	manifest   = thirdParty + "/libraries.json"
)

// A library is an npm package whose modules and licence are copied into a folder of third_party.
type library struct {
	Package string `json:"package"`
	Folder  string `json:"folder"`
	// Modules maps each import path to a file of the package. The copy has the same base name.
	Modules map[string]string `json:"modules"`
}

func readLibraries() ([]library, error) {
	data, err := os.ReadFile(manifest)
	if err != nil {
		return nil, err
	}
	var libraries []library
	if err := json.Unmarshal(data, &libraries); err != nil {
		return nil, fmt.Errorf("%s: %w", manifest, err)
	}
	return libraries, nil
}

// aliases maps the import paths of the libraries to the copies, so the build needs no node_modules.
func aliases(libraries []library) map[string]string {
	copies := map[string]string{}
	for _, l := range libraries {
		for module, file := range l.Modules {
			copies[module] = "./" + path.Join(thirdParty, l.Folder, path.Base(file))
		}
	}
	return copies
}

func writeLicenses(out string, libraries []library) error {
	var all []byte
	for _, l := range libraries {
		text, err := os.ReadFile(filepath.Join(thirdParty, l.Folder, "LICENSE"))
		if err != nil {
			return err
		}
		all = fmt.Appendf(all, "https://www.npmjs.com/package/%s\n\n%s\n", l.Package, text)
	}
	return os.WriteFile(filepath.Join(out, "licenses.txt"), all, 0o644)
}
