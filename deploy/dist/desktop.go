package main

import (
	"archive/zip"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
)

// writeDesktop writes the archive and the bill of materials for macOS or Windows.
func (r *release) writeDesktop(out, tool string) error {
	name := fmt.Sprintf("muster-%s-%s-%s", r.version, r.os, r.arch)
	if err := r.writeSBOM(filepath.Join(out, name+".cdx.json")); err != nil {
		return err
	}
	if r.os == "windows" {
		return r.writeZip(filepath.Join(out, name+".zip"), name)
	}
	stage, err := os.MkdirTemp("", "muster-dist-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(stage)
	if err := r.stage(stage, tool); err != nil {
		return err
	}
	return r.writeArchive(filepath.Join(out, name+".tar.gz"), name, stage)
}

// writeZip writes a zip archive with the binary, the changelog and the licences.
func (r *release) writeZip(path, name string) error {
	program, err := os.ReadFile(r.binary)
	if err != nil {
		return err
	}
	changes, err := os.ReadFile("../../CHANGELOG.md")
	if err != nil {
		return err
	}
	licences, err := r.licences()
	if err != nil {
		return err
	}
	return r.zipFiles(path, map[string][]byte{
		name + "/CHANGELOG.md": changes,
		name + "/LICENSES.txt": licences,
		name + "/muster.exe":   program,
	})
}

// zipFiles writes a zip archive with the files in lexical order.
func (r *release) zipFiles(path string, files map[string][]byte) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	z := zip.NewWriter(f)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		w, err := z.CreateHeader(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: r.time})
		if err != nil {
			return err
		}
		if _, err := w.Write(files[name]); err != nil {
			return err
		}
	}
	return errors.Join(z.Close(), f.Close())
}
