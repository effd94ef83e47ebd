package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
)

// A release is one binary with its build information.
type release struct {
	binary string
	info   *buildinfo.BuildInfo
	os     string // linux, darwin or windows
	arch   string
	time   time.Time // modification time of all files
	// version has the form 1.2.3, 1.2.3-rc1 or, between releases, 1.2.4-git20260102150405. All
	// package formats sort these forms in the same order.
	version string
}

func readRelease(binary string) (*release, error) {
	info, err := buildinfo.ReadFile(binary)
	if err != nil {
		return nil, err
	}
	r := &release{binary: binary, info: info}
	r.version, err = packageVersion(info.Main.Version)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", binary, err)
	}
	committed := ""
	for _, s := range info.Settings {
		switch s.Key {
		case "GOOS":
			r.os = s.Value
		case "GOARCH":
			r.arch = s.Value
		case "vcs.time":
			committed = s.Value
		case "vcs.modified":
			if s.Value == "true" {
				fmt.Fprintln(os.Stderr, "dist: built with uncommitted changes, so the build is not reproducible")
			}
		}
	}
	if epoch := os.Getenv("SOURCE_DATE_EPOCH"); epoch != "" {
		seconds, err := strconv.ParseInt(epoch, 10, 64)
		r.time = time.Unix(seconds, 0).UTC()
		return r, err
	}
	if r.time, err = time.Parse(time.RFC3339, committed); err != nil {
		return nil, fmt.Errorf("%s has no commit time: build it in a git clone, or set SOURCE_DATE_EPOCH", binary)
	}
	return r, nil
}

// packageVersion converts a module version to one that all package formats sort correctly.
func packageVersion(v string) (string, error) {
	v, _, _ = strings.Cut(v, "+")
	if module.IsPseudoVersion(v) {
		at, err := module.PseudoVersionTime(v)
		base, _, _ := strings.Cut(v, "-")
		return strings.TrimPrefix(base, "v") + "-git" + at.Format("20060102150405"), err
	}
	if !semver.IsValid(v) {
		return "", fmt.Errorf("%q is not a valid version: build the binary from a git checkout", v)
	}
	number, pre, tagged := strings.Cut(strings.TrimPrefix(v, "v"), "-")
	if tagged {
		number += "-" + strings.ReplaceAll(pre, ".", "")
	}
	return number, nil
}

// services maps the install paths of the Linux-only systemd files to their sources.
var services = map[string]string{
	"lib/systemd/system/muster.service":             "../systemd/muster.service",
	"lib/systemd/system/muster-agent.service":       "../systemd/muster-agent.service",
	"lib/systemd/system/muster-agent-drain.service": "../systemd/muster-agent-drain.service",
	"lib/systemd/system/muster-backup.service":      "../systemd/muster-backup.service",
	"lib/systemd/system/muster-dns.service":         "../systemd/muster-dns.service",
	"lib/systemd/system/muster-link@.service":       "../systemd/muster-link@.service",
	"lib/systemd/system/muster-lookup-hold.service": "../systemd/muster-lookup-hold.service",
	"lib/systemd/system/muster-lookup.service":      "../systemd/muster-lookup.service",
	"lib/systemd/system/muster-registrar.service":   "../systemd/muster-registrar.service",
	"lib/sysusers.d/muster.conf":                    "../systemd/sysusers.d/muster.conf",
	"lib/tmpfiles.d/muster.conf":                    "../systemd/tmpfiles.d/muster.conf",
	"share/muster/agent.yaml":                       "../systemd/agent.yaml",
	"share/muster/backup.env":                       "../systemd/backup.env",
	"share/muster/dns.env":                          "../systemd/dns.env",
	"share/muster/server.env":                       "../systemd/server.env",
	"share/muster/link.env":                         "../systemd/link.env",
}

// stage copies the release's files into dir, in the layout that they have when installed under /usr
// (/usr/local on macOS).
func (r *release) stage(dir, tool string) error {
	put := func(path string, data []byte, mode fs.FileMode) error {
		path = filepath.Join(dir, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			return err
		}
		return os.WriteFile(path, data, mode)
	}
	files := map[string]string{"bin/muster": r.binary, "share/doc/muster/CHANGELOG.md": "../../CHANGELOG.md"}
	if r.os == "linux" {
		maps.Copy(files, services)
	}
	for path, from := range files {
		data, err := os.ReadFile(from)
		if err != nil {
			return err
		}
		mode := fs.FileMode(0o644)
		if path == "bin/muster" {
			mode = 0o755
		}
		if err := put(path, data, mode); err != nil {
			return err
		}
	}
	for shell, path := range map[string]string{
		"bash": "share/bash-completion/completions/muster",
		"zsh":  "share/zsh/site-functions/_muster",
		"fish": "share/fish/vendor_completions.d/muster.fish",
	} {
		script, err := output(tool, "completion", shell)
		if err != nil {
			return err
		}
		if err := put(path, script, 0o644); err != nil {
			return err
		}
	}
	licences, err := r.licences()
	if err != nil {
		return err
	}
	if err := put("share/doc/muster/copyright", licences, 0o644); err != nil {
		return err
	}
	if err := writeManPages(tool, filepath.Join(dir, "share/man/man1")); err != nil {
		return err
	}
	return r.normalizeFiles(dir)
}

// normalizeFiles makes the modes and times in dir independent of this machine's umask and clock.
func (r *release) normalizeFiles(dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		mode := fs.FileMode(0o644)
		if d.IsDir() || filepath.Base(filepath.Dir(path)) == "bin" {
			mode = 0o755
		}
		return errors.Join(os.Chmod(path, mode), os.Chtimes(path, r.time, r.time))
	})
}

// writeManPages writes the manual pages, compressed with gzip as distributions require.
func writeManPages(tool, dir string) error {
	if _, err := output(tool, "man", dir); err != nil {
		return err
	}
	pages, err := filepath.Glob(filepath.Join(dir, "*.1"))
	if err != nil {
		return err
	}
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			return err
		}
		var small bytes.Buffer
		z, err := gzip.NewWriterLevel(&small, gzip.BestCompression)
		if err != nil {
			return err
		}
		if _, err := z.Write(text); err != nil {
			return err
		}
		if err := z.Close(); err != nil {
			return err
		}
		if err := os.WriteFile(page+".gz", small.Bytes(), 0o644); err != nil {
			return err
		}
		if err := os.Remove(page); err != nil {
			return err
		}
	}
	return nil
}

func output(program string, args ...string) ([]byte, error) {
	out, err := exec.Command(program, args...).Output()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		return nil, fmt.Errorf("%s %s: %w: %s", program, strings.Join(args, " "), err, exit.Stderr)
	}
	return out, err
}

// writeArchive writes the staged files as a tar.gz with one top-level directory called name.
func (r *release) writeArchive(path, name, stage string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	z := gzip.NewWriter(f)
	t := tar.NewWriter(z)
	if err := r.pack(t, name, stage); err != nil {
		return err
	}
	return errors.Join(t.Close(), z.Close(), f.Close())
}

// pack adds the files in dir to t in lexical order, owned by root.
func (r *release) pack(t *tar.Writer, name, dir string) error {
	return filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		in, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		h := &tar.Header{Name: filepath.ToSlash(filepath.Join(name, in)), Mode: int64(info.Mode().Perm()), ModTime: r.time, Typeflag: tar.TypeReg, Size: info.Size()}
		if d.IsDir() {
			h.Name, h.Typeflag, h.Size = h.Name+"/", tar.TypeDir, 0
		}
		if err := t.WriteHeader(h); err != nil || d.IsDir() {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = io.Copy(t, f)
		return err
	})
}
