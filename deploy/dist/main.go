// Command dist builds a release from muster binaries: archives, packages for Debian, RPM and
// Alpine, a container image, a bill of materials for each binary, the packages of the Python and
// Node clients, and checksums.
//
// It must be run from deploy/dist, with one binary per platform as arguments. For macOS and
// Windows it builds only archives. The version, timestamp and module list come from each binary's
// build information. The output is reproducible.
package main

import (
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
)

func main() {
	out := flag.String("out", "../../dist", "output directory, which is emptied first")
	tool := flag.String("tool", "../../bin/muster", "muster binary for this machine, used to generate manual pages and completions")
	flag.Usage = func() {
		fmt.Fprintln(flag.CommandLine.Output(), "usage: dist [flags] BINARY...")
		flag.PrintDefaults()
	}
	flag.Parse()
	if err := run(*out, *tool, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "dist:", err)
		os.Exit(1)
	}
}

func run(out, tool string, binaries []string) (err error) {
	if len(binaries) == 0 {
		return errors.New("no binaries specified: run 'make dist' to build them")
	}
	if err := os.RemoveAll(out); err != nil {
		return err
	}
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	var images []platformImage
	for _, binary := range binaries {
		r, err := readRelease(binary)
		if err != nil {
			return err
		}
		fmt.Println(r.version, r.os, r.arch)
		if r.os != "linux" {
			if err := r.writeDesktop(out, tool); err != nil {
				return fmt.Errorf("%s, %s: %w", r.os, r.arch, err)
			}
			continue
		}
		image, err := r.write(out, tool)
		if err != nil {
			return fmt.Errorf("%s: %w", r.arch, err)
		}
		images = append(images, image)
	}
	if len(images) > 0 {
		if err := writeImages(out, images); err != nil {
			return fmt.Errorf("image: %w", err)
		}
	}

	r, err := readRelease(binaries[0])
	if err != nil {
		return err
	}
	if err := r.writeClients(out); err != nil {
		return fmt.Errorf("clients: %w", err)
	}
	return writeSums(out)
}

// write writes the archive, packages and bill of materials for one Linux architecture, and returns
// its image.
func (r *release) write(out, tool string) (platformImage, error) {
	stage, err := os.MkdirTemp("", "muster-dist-")
	if err != nil {
		return platformImage{}, err
	}
	defer os.RemoveAll(stage)
	if err := r.stage(stage, tool); err != nil {
		return platformImage{}, err
	}
	name := fmt.Sprintf("muster-%s-linux-%s", r.version, r.arch)
	if err := r.writeArchive(filepath.Join(out, name+".tar.gz"), name, stage); err != nil {
		return platformImage{}, err
	}
	if err := r.writePackages(out, stage); err != nil {
		return platformImage{}, err
	}
	if err := r.writeSBOM(filepath.Join(out, name+".cdx.json")); err != nil {
		return platformImage{}, err
	}
	return r.image(stage)
}

// writeSums writes SHA256SUMS in the format of sha256sum.
func writeSums(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var sums strings.Builder
	for _, e := range entries {
		f, err := os.Open(filepath.Join(dir, e.Name()))
		if err != nil {
			return err
		}
		h := sha256.New()
		_, err = io.Copy(h, f)
		f.Close()
		if err != nil {
			return err
		}
		fmt.Fprintf(&sums, "%x  %s\n", h.Sum(nil), e.Name())
	}
	return os.WriteFile(filepath.Join(dir, "SHA256SUMS"), []byte(sums.String()), 0o644)
}
