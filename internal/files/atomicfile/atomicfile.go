// Package atomicfile writes files atomically and durably. After a crash, a file has its old content
// or its new content, and after a successful return it has the new content.
//
// The exception is a directory that cannot be synced (see [vfs.SyncParent]). There, a crash soon
// after a successful return can bring back the old content.
//
// Use [vfs.EnsureDir] to create the file's directory durably.
package atomicfile

import (
	"bufio"
	"cmp"
	"errors"
	"io"
	"os"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Options configure [Write]. With the zero value, Write replaces any existing file, and only the
// new file's owner can read it.
type Options struct {
	// FS is the file system. The default is the operating system's.
	FS vfs.FS
	// Temp is the path of the temporary file, which must be in the destination's directory.
	// Concurrent writers need different paths. Anything already at Temp is removed, never written
	// to. The default is the destination plus ".tmp". An existing file at the default path is
	// overwritten, so the default is only suitable for directories that other users cannot write
	// to.
	Temp string
	// Mode, if not zero, is the file's exact mode, regardless of the umask.
	Mode os.FileMode
	// SetOwner, if not nil, is called before the mode is set.
	SetOwner func(OSFile) error
	// BeforeRename, if not nil, is called when the temporary file is complete. If it returns an
	// error, the destination is left unchanged.
	BeforeRename func() error
	// Exclusive makes Write fail with [os.ErrExist] if the destination exists. Write reserves the
	// name by creating an empty file just before the rename. A crash at that moment can leave the
	// empty file behind.
	Exclusive bool
}

// OSFile is the part of [os.File] that handles attributes. Mode and SetOwner are ignored on file
// systems whose files do not implement it.
type OSFile interface {
	Stat() (os.FileInfo, error)
	Chown(uid, gid int) error
	Chmod(os.FileMode) error
}

// WriteFile is like [Write] for content that is in memory.
func WriteFile(path string, o Options, data []byte) error {
	return Write(path, o, func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	})
}

// Write calls the write function to fill a temporary file. It then syncs the file, renames it to
// path and syncs the directory. On failure it removes the temporary file, and path is unchanged
// unless only the last step failed.
func Write(path string, o Options, write func(io.Writer) error) error {
	o.FS = cmp.Or(o.FS, vfs.OS())
	temp, flag := cmp.Or(o.Temp, path+".tmp"), os.O_TRUNC
	if o.Temp != "" {
		_ = o.FS.Remove(temp) // if this fails, the exclusive open below fails too
		flag = os.O_EXCL
	}
	f, err := o.FS.OpenFile(temp, os.O_CREATE|os.O_WRONLY|flag, vfs.FilePerm)
	if err == nil {
		err = errors.Join(o.fill(f, write), f.Close())
	}
	if err == nil && o.BeforeRename != nil {
		err = o.BeforeRename()
	}
	if err == nil {
		err = o.rename(temp, path)
	}
	if err != nil {
		_ = o.FS.Remove(temp) // the first error is the one to report
		return err
	}
	return vfs.SyncParent(o.FS, path)
}

// fill writes the content and attributes of f and syncs it.
func (o *Options) fill(f vfs.File, write func(io.Writer) error) error {
	w := bufio.NewWriterSize(f, 64<<10)
	err := write(w)
	if err == nil {
		err = w.Flush()
	}
	if file, ok := f.(OSFile); ok {
		if err == nil && o.SetOwner != nil {
			err = o.SetOwner(file)
		}
		if err == nil && o.Mode != 0 {
			err = file.Chmod(o.Mode)
		}
	}
	if err != nil {
		return err
	}
	if simbug.On(simbug.StartsForgotten) {
		return nil
	}
	return f.Sync()
}

func (o *Options) rename(temp, path string) error {
	if !o.Exclusive {
		return o.FS.Rename(temp, path)
	}
	// Reserve the name with an empty file. A hard link would avoid the need for this placeholder,
	// but not every file system has hard links.
	placeholder, err := o.FS.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_EXCL, vfs.FilePerm)
	if err != nil {
		return err
	}
	if err = placeholder.Close(); err == nil {
		err = o.FS.Rename(temp, path)
	}
	if err != nil {
		_ = o.FS.Remove(path) // the first error is the one to report
	}
	return err
}
