package blob

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

const (
	// tempPrefix starts the name of a file that is being written. No object has such a name.
	tempPrefix = ".muster-partial-"
	// tempLifetime is how long a temporary file must be unchanged to count as abandoned. Another
	// process may be writing to a younger one.
	tempLifetime = time.Hour
)

// A folder stores each object as a file.
type folder struct {
	caller
	root  string
	fs    vfs.FS
	swept atomic.Int64 // the Unix time of the last search for abandoned files
}

func openFolder(dir string, o Options) (Store, error) {
	root, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	return &folder{caller: newCaller(o.StallTimeout), root: root, fs: vfs.OS()}, nil
}

func (f *folder) String() string { return f.root }

func (f *folder) path(name string) string { return filepath.Join(f.root, filepath.FromSlash(name)) }

// explain adds the operation and a remedy to err.
func (f *folder) explain(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	cause := err
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		cause = pathErr.Err // its path repeats the name, or is that of a temporary file
	}
	err = fmt.Errorf("cannot %s %s: %w", verb, f.path(name), cause)
	switch {
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w; give this user access to the folder", err)
	case errors.Is(err, syscall.EROFS):
		return kindError{fmt.Errorf("%w; mount the folder for writing, or add it to ReadWritePaths in the systemd unit", err), fs.ErrPermission}
	case errors.Is(err, syscall.ENOTDIR):
		return kindError{fmt.Errorf("%w; give the path of a folder", err), errMisconfigured}
	case vfs.IsFull(err):
		return fmt.Errorf("%w; free some space on that disk", err)
	case errors.Is(err, ErrStalled):
		return fmt.Errorf("%w; check the disk or the file server", err)
	}
	return err
}

func (f *folder) Put(ctx context.Context, name string, r io.ReaderAt, size int64) error {
	if err := checkName(name); err != nil {
		return err
	}
	source := &loan{r: r}
	defer source.end()
	return f.explain("write", name, f.call(ctx, func(ctx context.Context, dog *watchdog) error {
		f.sweep(ctx, dog) // first, because abandoned files may be what fills the disk
		fsys, done, err := f.writeFS()
		if err != nil {
			return err
		}
		defer done()
		file := f.path(name)
		dir := filepath.Dir(file)
		options := atomicfile.Options{FS: fsys, Temp: filepath.Join(dir, tempPrefix+rand.Text()), BeforeRename: ctx.Err}
		for attempt := 1; ; attempt++ {
			err := vfs.EnsureDir(fsys, dir)
			if err == nil {
				err = atomicfile.Write(file, options, func(w io.Writer) error {
					defer dog.allowFlush(size)
					_, err := io.CopyN(w, progressReader{io.NewSectionReader(source, 0, size), dog.feed}, size)
					return err
				})
			}
			// A concurrent Delete may have removed the directory while it was empty.
			raced := errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrExist)
			if !raced || attempt == maxPutAttempts {
				return err
			}
		}
	}))
}

// sweep removes the temporary files of writers that crashed. It does so at most once in
// tempLifetime. Failures are ignored, because such files only waste space.
func (f *folder) sweep(ctx context.Context, dog *watchdog) {
	last, now := f.swept.Load(), time.Now()
	if now.Sub(time.Unix(last, 0)).Abs() < tempLifetime || !f.swept.CompareAndSwap(last, now.Unix()) {
		return
	}
	_ = f.walk(ctx, dog, "", "", new([]string), func(name string, entry fs.DirEntry) error {
		if strings.HasPrefix(entry.Name(), tempPrefix) {
			if info, err := entry.Info(); err == nil && now.Sub(info.ModTime()) > tempLifetime {
				_ = f.remove(name)
			}
		}
		return nil
	})
}

func (f *folder) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	r := &fileReader{ctx: ctx, folder: f, name: name}
	// The garbage collector closes a file that an abandoned call opens.
	err := f.call(ctx, func(context.Context, *watchdog) (err error) {
		r.file, err = f.fs.OpenFile(f.path(name), os.O_RDONLY, 0)
		return err
	})
	if err != nil {
		return nil, f.explain("read", name, err)
	}
	return struct {
		io.Reader
		io.Closer
	}{bufio.NewReaderSize(r, len(r.buf)), r.file}, nil
}

// A fileReader reads a file through [caller.call].
type fileReader struct {
	ctx    context.Context
	folder *folder
	name   string
	file   vfs.File
	buf    [64 << 10]byte // an abandoned read must not write to the caller's buffer
	err    error
}

func (r *fileReader) Read(p []byte) (int, error) {
	if r.err != nil {
		return 0, r.err
	}
	n, buf := 0, r.buf[:min(len(p), len(r.buf))]
	r.err = r.folder.call(r.ctx, func(context.Context, *watchdog) (err error) {
		n, err = r.file.Read(buf)
		return err
	})
	if r.err == nil {
		return copy(p, buf[:n]), nil
	}
	if !errors.Is(r.err, io.EOF) {
		r.err = r.folder.explain("read", r.name, r.err)
	}
	return 0, r.err
}

func (f *folder) List(ctx context.Context, prefix string) ([]Object, error) {
	var objects []Object
	var denied []string
	err := f.call(ctx, func(ctx context.Context, dog *watchdog) error {
		return f.walk(ctx, dog, "", prefix, &denied, func(name string, entry fs.DirEntry) error {
			if !validName(name) {
				return nil
			}
			info, err := os.Stat(f.path(name))
			if err == nil && info.Mode().IsRegular() {
				objects = append(objects, Object{Name: name, Size: info.Size()})
			} else if entry.Type()&fs.ModeSymlink != 0 {
				objects = append(objects, Object{Name: name, BadLink: true})
			}
			return ignoreMissing(err)
		})
	})
	if err != nil {
		return nil, f.explain("list", prefix, err)
	}
	slices.SortFunc(objects, func(a, b Object) int { return strings.Compare(a.Name, b.Name) })
	if len(denied) > 0 {
		return objects, &DeniedError{denied, f.explain("list", denied[0], syscall.EACCES)}
	}
	return objects, nil
}

// walk visits the files below dir whose names start with prefix. dir is empty or ends in a slash.
// It adds the subfolders that it may not read to denied.
func (f *folder) walk(ctx context.Context, dog *watchdog, dir, prefix string, denied *[]string, visit func(string, fs.DirEntry) error) error {
	entries, err := os.ReadDir(f.path(dir))
	if err != nil {
		return ignoreMissing(err)
	}
	for _, entry := range entries {
		dog.feed()
		switch name := dir + entry.Name(); {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case !entry.IsDir():
			if strings.HasPrefix(name, prefix) {
				err = visit(name, entry)
			}
		case name == "lost+found" || !validName(name): // only root may read lost+found
		case strings.HasPrefix(name, prefix) || strings.HasPrefix(prefix, name+"/"):
			if err = f.walk(ctx, dog, name+"/", prefix, denied, visit); errors.Is(err, fs.ErrPermission) {
				*denied, err = append(*denied, name+"/"), nil
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (f *folder) Delete(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	return f.explain("delete", name, f.call(ctx, func(context.Context, *watchdog) error { return f.remove(name) }))
}

// remove removes a file, and the directories below the root that this leaves empty.
func (f *folder) remove(name string) error {
	if err := ignoreMissing(f.fs.Remove(f.path(name))); err != nil {
		return err
	}
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		// Unlike os.Remove, Rmdir leaves a symbolic link to a directory alone.
		if ignoreMissing(syscall.Rmdir(f.path(dir))) != nil {
			break
		}
	}
	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
