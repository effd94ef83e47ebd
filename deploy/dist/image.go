package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// The user that the image runs as. No Linux distribution assigns this UID.
const (
	uid  = 65532
	user = "65532:65532"
)

// platformImage is the image of one architecture.
type platformImage struct {
	*release
	v1.Image
}

// image builds an image with the binary, the public CA certificates, a user and a data directory.
// It has no shell.
func (r *release) image(stage string) (platformImage, error) {
	files, err := r.layer(stage)
	if err != nil {
		return platformImage{}, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files)), nil }, tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return platformImage{}, err
	}
	created := v1.Time{Time: r.time}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	image, err := mutate.Append(base, mutate.Addendum{Layer: layer, History: v1.History{Created: created, CreatedBy: "make dist"}})
	if err != nil {
		return platformImage{}, err
	}
	config, err := image.ConfigFile()
	if err != nil {
		return platformImage{}, err
	}
	config = config.DeepCopy()
	config.OS, config.Architecture, config.Created = "linux", r.arch, created
	config.Config = v1.Config{
		User:         user,
		Entrypoint:   []string{"/usr/bin/muster"},
		Cmd:          []string{"server"},
		Env:          []string{"PATH=/usr/bin", "MUSTER_DATA_DIR=/var/lib/muster/data"},
		WorkingDir:   "/var/lib/muster",
		Volumes:      map[string]struct{}{"/var/lib/muster": {}},
		ExposedPorts: map[string]struct{}{"2379/tcp": {}, "2380/tcp": {}, "8600/tcp": {}, "8600/udp": {}},
		Healthcheck:  &v1.HealthConfig{Test: []string{"CMD", "/usr/bin/muster", "ctl", "endpoint", "health"}, Interval: 10 * time.Second, Timeout: 5 * time.Second, StartPeriod: time.Minute, Retries: 3},
		Labels: map[string]string{
			"org.opencontainers.image.title": "muster", "org.opencontainers.image.version": r.version,
			"org.opencontainers.image.source": "https://github.com/musterhq/muster", "org.opencontainers.image.licenses": "Apache-2.0",
		},
	}
	image, err = mutate.ConfigFile(image, config)
	return platformImage{r, image}, err
}

// layer returns the image's file system as a tar archive.
func (r *release) layer(stage string) ([]byte, error) {
	var b bytes.Buffer
	t := tar.NewWriter(&b)
	dir := func(path string, mode int64, owner int) error {
		return t.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: path, Mode: mode, Uid: owner, Gid: owner, ModTime: r.time})
	}
	file := func(path string, mode int64, data []byte) error {
		if err := t.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: path, Mode: mode, Size: int64(len(data)), ModTime: r.time}); err != nil {
			return err
		}
		_, err := t.Write(data)
		return err
	}
	program, err := os.ReadFile(filepath.Join(stage, "bin/muster"))
	if err != nil {
		return nil, err
	}
	licences, err := os.ReadFile(filepath.Join(stage, "share/doc/muster/copyright"))
	if err != nil {
		return nil, err
	}
	var roots bytes.Buffer
	for root := range bundle.Roots() {
		if err := pem.Encode(&roots, &pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate}); err != nil {
			return nil, err
		}
	}
	err = errors.Join(
		dir("tmp/", 0o1777, 0),
		dir("var/lib/muster/", 0o700, uid),
		file("etc/passwd", 0o644, []byte("root:x:0:0:root:/:/none\nmuster:x:65532:65532:Muster:/var/lib/muster:/none\n")),
		file("etc/group", 0o644, []byte("root:x:0:\nmuster:x:65532:\n")),
		file("etc/ssl/certs/ca-certificates.crt", 0o644, roots.Bytes()),
		file("usr/share/doc/muster/copyright", 0o644, licences),
		file("usr/bin/muster", 0o755, program),
		t.Close(),
	)
	return b.Bytes(), err
}

// writeImages writes one multi-architecture archive. Docker's classic image store loads only the
// first architecture from that archive, so every other architecture also gets an archive of its
// own.
func writeImages(out string, images []platformImage) error {
	name := filepath.Join(out, "muster-"+images[0].version+"-image")
	err := writeArchive(name+".tar", images...)
	for _, i := range images[1:] {
		err = errors.Join(err, writeArchive(name+"-"+i.arch+".tar", i))
	}
	return err
}

// dockerManifest returns the manifest.json that Docker's classic image store requires.
func (i platformImage) dockerManifest() ([]byte, error) {
	m, err := i.Manifest()
	if err != nil {
		return nil, err
	}
	blob := func(d v1.Descriptor) string { return "blobs/" + d.Digest.Algorithm + "/" + d.Digest.Hex }
	entry := tarball.Descriptor{Config: blob(m.Config), RepoTags: []string{"muster:" + i.version}}
	for _, layer := range m.Layers {
		entry.Layers = append(entry.Layers, blob(layer))
	}
	return json.Marshal(tarball.Manifest{entry})
}

// writeArchive writes images in the OCI layout, with a Docker manifest for the first image.
func writeArchive(name string, images ...platformImage) error {
	index := mutate.IndexMediaType(empty.Index, types.OCIImageIndex)
	for _, i := range images {
		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add: i.Image, Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: i.arch}},
		})
	}
	dir, err := os.MkdirTemp("", "muster-image-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	path, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	r := images[0].release
	if err := path.AppendIndex(index, layout.WithAnnotations(map[string]string{
		"org.opencontainers.image.ref.name": r.version, "io.containerd.image.name": "docker.io/library/muster:" + r.version,
	})); err != nil {
		return err
	}
	manifest, err := images[0].dockerManifest()
	if err != nil {
		return err
	}
	if err := path.WriteFile("manifest.json", manifest, 0o644); err != nil {
		return err
	}
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	defer f.Close()
	t := tar.NewWriter(f)
	return errors.Join(r.pack(t, "", dir), t.Close(), f.Close())
}
