package main

import (
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// writeClients writes the packages of the Python and Node clients. It runs neither pip nor npm, so
// that a release needs only Go, and its checksums do not depend on their versions.
func (r *release) writeClients(out string) error {
	return errors.Join(r.writeWheel(out), r.writeNPMArchive(out))
}

// A test compares wheelMetadata with what setuptools derives from sdk/python/pyproject.toml.
const (
	wheelMetadata = `Metadata-Version: 2.1
Name: muster-client
Version: %s
Summary: A Muster client for service discovery, settings, locks and queues
Classifier: License :: OSI Approved :: Apache Software License
Requires-Python: >=3.10
`
	wheelFormat = `Wheel-Version: 1.0
Generator: muster-dist
Root-Is-Purelib: true
Tag: py3-none-any
`
)

// writeWheel writes a wheel (PEP 427) with the layout that sdk/python/setup.py installs.
func (r *release) writeWheel(out string) error {
	source, err := os.ReadFile("../../sdk/python/muster.py")
	if err != nil {
		return err
	}
	licence, err := os.ReadFile("../../LICENSE")
	if err != nil {
		return err
	}

	version := pythonVersion(r.version)
	name := "muster_client-" + version
	info := name + ".dist-info/"
	files := map[string][]byte{
		"muster/__init__.py": source,
		"muster/py.typed":    nil,
		info + "LICENSE":     licence,
		info + "METADATA":    fmt.Appendf(nil, wheelMetadata, version),
		info + "WHEEL":       []byte(wheelFormat),
	}

	var record []byte
	for _, path := range slices.Sorted(maps.Keys(files)) {
		sum := sha256.Sum256(files[path])
		digest := base64.RawURLEncoding.EncodeToString(sum[:])
		record = fmt.Appendf(record, "%s,sha256=%s,%d\n", path, digest, len(files[path]))
	}
	files[info+"RECORD"] = append(record, info+"RECORD,,\n"...)
	return r.zipFiles(filepath.Join(out, name+"-py3-none-any.whl"), files)
}

// pythonVersion converts a release's version to the normal form of PEP 440.
func pythonVersion(version string) string {
	number, pre, ok := strings.Cut(version, "-")
	if !ok {
		return number
	}

	label := strings.TrimRight(pre, "0123456789")
	short, known := map[string]string{"git": ".dev", "alpha": "a", "beta": "b", "rc": "rc"}[label]
	if !known || label == pre {
		return number + ".dev0+" + strings.ToLower(strings.ReplaceAll(pre, "-", "."))
	}
	return number + short + pre[len(label):]
}

var npmVersion = regexp.MustCompile(`"version": "[^"]*"`)

// writeNPMArchive writes an archive with the name and layout of `npm pack`.
func (r *release) writeNPMArchive(out string) error {
	stage, err := os.MkdirTemp("", "muster-dist-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(stage)

	for _, name := range []string{"package.json", "muster.mjs", "muster.d.mts", "../../LICENSE"} {
		data, err := os.ReadFile(filepath.Join("../../sdk/node", name))
		if err != nil {
			return err
		}
		if name == "package.json" {
			data = npmVersion.ReplaceAllLiteral(data, fmt.Appendf(nil, `"version": %q`, r.version))
		}
		if err := os.WriteFile(filepath.Join(stage, filepath.Base(name)), data, 0o644); err != nil {
			return err
		}
	}

	if err := r.normalizeFiles(stage); err != nil {
		return err
	}
	return r.writeArchive(filepath.Join(out, "muster-client-"+r.version+".tgz"), "package", stage)
}
