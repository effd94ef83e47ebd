package main

import (
	"archive/zip"
	"errors"
	"fmt"
	"os"
	"path/filepath"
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
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	z := zip.NewWriter(f)
	for _, file := range []struct {
		name string
		data []byte
	}{{"CHANGELOG.md", changes}, {"LICENSES.txt", licences}, {"muster.exe", program}} {
		w, err := z.CreateHeader(&zip.FileHeader{Name: name + "/" + file.name, Method: zip.Deflate, Modified: r.time})
		if err != nil {
			return err
		}
		if _, err := w.Write(file.data); err != nil {
			return err
		}
	}
	return errors.Join(z.Close(), f.Close())
}
