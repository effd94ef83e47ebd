package profile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

// The files of a profile.
const (
	recordFile  = "profile.json"
	caFile      = "ca.crt"
	certFile    = "client.crt"
	keyFile     = "client.key"
	pendingFile = "pending.key"
	tempFile    = "profile.tmp"
)

// maxFile limits the bytes read from a file.
const maxFile = 2 << 20

// A directory is an open profile directory. No symbolic link leads out of it, so root can safely
// work in a directory that belongs to another user.
type directory struct {
	root   *os.Root
	unlock func() // nil unless the directory is locked
}

func openDirectory(path string) (*directory, error) {
	root, err := os.OpenRoot(path)
	if err != nil {
		return nil, err
	}
	return &directory{root: root}, nil
}

func (d *directory) close() {
	if d.unlock != nil {
		d.unlock()
	}
	_ = d.root.Close() // nothing is buffered
}

func (d *directory) path(name string) string { return filepath.Join(d.root.Name(), name) }

// lock keeps other writers out until d is closed. It tries once even if ctx has ended.
func (d *directory) lock(ctx context.Context) (err error) {
	backoff := retry.Jittered(2*time.Millisecond, 100*time.Millisecond)
	for {
		if d.unlock, err = tryLock(d.root); !errors.Is(err, vfs.ErrLocked) {
			return err
		}
		if !backoff.Wait(ctx) {
			return fmt.Errorf("another process is changing %s: %w", d.root.Name(), context.Cause(ctx))
		}
	}
}

// read returns the content of a regular file.
func (d *directory) read(name string) ([]byte, error) {
	f, err := d.root.OpenFile(name, os.O_RDONLY|openNonblocking, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", name)
	}
	return io.ReadAll(io.LimitReader(f, maxFile))
}

// write replaces a file atomically and durably. The file gets the owner of profile.json, or of the
// directory. The directory must be locked.
func (d *directory) write(name string, data []byte) error {
	model, err := d.root.Stat(recordFile)
	if err != nil {
		if model, err = d.root.Stat("."); err != nil {
			return err
		}
	}
	return atomicfile.WriteFile(name, atomicfile.Options{
		FS: rootFS{root: d.root}, Temp: tempFile, Mode: 0o600,
		SetOwner: func(f atomicfile.OSFile) error { return copyOwner(f, model) },
	}, data)
}

// checkModes returns an error if other users can read the key or the record, or can change any part
// of the profile.
//
// On a read-only mount, the directory may have any mode, and the group may use the files. The
// kubelet gives a Secret's directory the mode 1777, and an ordinary user reads its files, which
// belong to root, through the pod's fsGroup.
func (d *directory) checkModes() error {
	for _, f := range []struct {
		name                         string
		forbidden, forbiddenReadOnly fs.FileMode
	}{
		{".", 0o022, 0},
		{recordFile, 0o077, 0o007},
		{keyFile, 0o077, 0o007},
		{pendingFile, 0o077, 0o007},
		{certFile, 0o022, 0o002},
		{caFile, 0o022, 0o002},
	} {
		info, err := d.root.Stat(f.name)
		if !hasModes || err != nil || info.Mode()&f.forbidden == 0 {
			continue
		}

		remedy := "run " + termescape.Command("chmod -R go= %s", termescape.ShellArgs(d.root.Name()))
		if d.isReadOnly(f.name) {
			if info.Mode()&f.forbiddenReadOnly == 0 {
				continue
			}
			remedy = "run 'chmod -R o=' on the source of this read-only mount; " + secretRemedy
		}
		return fmt.Errorf("other users can read or change %s, which has mode %04o: %s",
			d.path(f.name), info.Mode().Perm(), remedy)
	}
	return nil
}

// secretRemedy says how to make a Secret's files readable for a pod's user, and for nobody else.
const secretRemedy = "for a Kubernetes Secret, set the volume's defaultMode to 0400, and give the pod an fsGroup"

// isReadOnly reports whether a file is on a read-only mount. Each file may be a mount of its own.
func (d *directory) isReadOnly(name string) bool {
	f, err := d.root.OpenFile(name, os.O_RDONLY|openNonblocking, 0)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }()
	return onReadOnlyMount(f)
}

// rootFS provides the part of vfs.FS that package atomicfile uses.
type rootFS struct {
	vfs.FS
	root *os.Root
}

// rootFile provides the part of vfs.File that package atomicfile uses.
type rootFile struct{ *os.File }

func (rootFile) Preallocate(int64) error { return errors.ErrUnsupported }
func (rootFile) Size() (int64, error)    { return 0, errors.ErrUnsupported }

func (r rootFS) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	f, err := r.root.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return rootFile{f}, nil
}

func (r rootFS) Remove(name string) error             { return r.root.Remove(name) }
func (r rootFS) Rename(oldname, newname string) error { return r.root.Rename(oldname, newname) }
func (r rootFS) SyncDir(string) error                 { return vfs.OS().SyncDir(r.root.Name()) }
