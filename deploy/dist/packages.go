package main

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/apk" // each of these imports registers one package format
	_ "github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm"
)

// writePackages builds the packages that nfpm.yaml describes.
func (r *release) writePackages(out, stage string) error {
	scripts, err := os.MkdirTemp("", "muster-dist-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scripts)
	version, pre, _ := strings.Cut(r.version, "-")
	values := map[string]string{"ARCH": r.arch, "VERSION": version, "PRERELEASE": pre, "STAGE": stage}
	for _, kind := range []string{"deb", "rpm", "apk"} {
		config, err := nfpm.ParseFileWithEnvMapping("nfpm.yaml", func(name string) string { return values[name] })
		if err != nil {
			return err
		}
		info, err := config.Get(kind)
		if err != nil {
			return err
		}
		info = nfpm.WithDefaults(info)
		info.MTime = r.time
		for _, c := range info.Contents {
			if c.FileInfo == nil {
				c.FileInfo = &files.ContentFileInfo{}
			}
			c.FileInfo.MTime = r.time
		}
		// Use copies of the scripts that have the release time, because Alpine packages record the
		// scripts' modification times.
		for _, script := range []*string{&info.Scripts.PreInstall, &info.Scripts.PostInstall, &info.Scripts.PreRemove, &info.Scripts.PostRemove} {
			if *script, err = r.copyWithTime(scripts, *script); err != nil {
				return err
			}
		}
		packager, err := nfpm.Get(kind)
		if err != nil {
			return err
		}
		f, err := os.Create(filepath.Join(out, packager.ConventionalFileName(info)))
		if err != nil {
			return err
		}
		if err := packager.Package(info, f); err != nil {
			f.Close()
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	return nil
}

// copyWithTime copies a file into dir, sets its times to the release time, and returns the copy's
// path.
func (r *release) copyWithTime(dir, path string) (string, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	same := filepath.Join(dir, filepath.Base(path))
	if err := os.WriteFile(same, data, 0o600); err != nil {
		return "", err
	}
	return same, os.Chtimes(same, r.time, r.time)
}
