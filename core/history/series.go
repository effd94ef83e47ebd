package history

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/files/vfs"
)

const (
	// A file is finished when it has reached fileSize or fileSpan.
	fileSize = 1 << 20
	fileSpan = 24 * time.Hour
	// seriesSize is the size limit for the files of one kind.
	seriesSize = 32 << 20

	nameLayout = "20060102T150405.000Z"
	nameSuffix = ".v1.jsonl"
)

// A series is the files of one kind.
type series struct {
	fs   vfs.FS
	dir  string
	kind Kind
}

// A file was written between its two times.
type file struct {
	path         string
	began, ended time.Time
	copied       bool // from a peer
}

func (s series) fileAt(began time.Time) file {
	name := string(s.kind) + "-" + began.UTC().Format(nameLayout) + nameSuffix
	return file{filepath.Join(s.dir, name), began, began.Add(fileSpan), false}
}

func (s series) copyAt(began, ended time.Time) file {
	name := string(s.kind) + "-" + began.UTC().Format(nameLayout) + "-" + ended.UTC().Format(nameLayout) + nameSuffix
	return file{filepath.Join(s.dir, name), began, ended, true}
}

// files returns the files from old to new. The copies come first.
func (s series) files() (files []file, _ error) {
	var copies []file
	names, err := s.fs.ReadDir(s.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	slices.Sort(names)
	for _, name := range names {
		stamp, isOwn := strings.CutPrefix(name, string(s.kind)+"-")
		first, last, isCopy := strings.Cut(strings.TrimSuffix(stamp, nameSuffix), "-")
		began, err := time.Parse(nameLayout, first)
		if !isOwn || err != nil {
			continue
		}
		if isCopy {
			if ended, err := time.Parse(nameLayout, last); err == nil {
				copies = append(copies, s.copyAt(began, ended))
			}
			continue
		}
		if n := len(files); n > 0 && began.Before(files[n-1].ended) {
			files[n-1].ended = began
		}
		files = append(files, s.fileAt(began))
	}
	slices.SortStableFunc(copies, func(a, b file) int { return a.ended.Compare(b.ended) })
	return append(copies, files...), err
}

// append writes events durably.
func (s series) append(events []Event) error {
	path, err := s.current()
	if err != nil {
		return err
	}
	f, err := s.fs.OpenFile(path, os.O_RDWR|os.O_CREATE, vfs.FilePerm)
	if err != nil {
		return err
	}
	defer f.Close()
	end, err := dropTornLine(f)
	if err != nil {
		return err
	}

	var lines bytes.Buffer
	for _, e := range events {
		_ = json.NewEncoder(&lines).Encode(e) // fails only for a year beyond 9999
	}
	if _, err := f.WriteAt(lines.Bytes(), end); err != nil {
		return errors.Join(err, f.Truncate(end))
	}
	if err := f.Sync(); err != nil || end > 0 {
		return err
	}
	return s.fs.SyncDir(s.dir)
}

// current returns the path of the file to append to.
func (s series) current() (string, error) {
	files, err := s.files()
	if err != nil {
		return "", err
	}
	now := time.Now()
	for _, f := range slices.Backward(files) { // a wrong clock may have left files from the future
		if !f.copied && !f.began.After(now) && now.Before(f.ended) && s.size(f) < fileSize {
			return f.path, nil
		}
	}
	return s.fileAt(now).path, s.fs.MkdirAll(s.dir, vfs.DirPerm)
}

func (s series) size(of file) int64 {
	info, _ := s.fs.Stat(of.path) // a write reports the error
	return info.Size
}

// dropTornLine removes what a crash has left of the last line, and returns the file's size.
func dropTornLine(f vfs.File) (int64, error) {
	size, err := f.Size()
	if err != nil || size == 0 {
		return 0, err
	}
	var last [1]byte
	if n, _ := f.ReadAt(last[:], size-1); n == 1 && last[0] == '\n' {
		return size, nil
	}
	data, err := io.ReadAll(f)
	if err != nil {
		return 0, err
	}
	size = int64(bytes.LastIndexByte(data, '\n') + 1)
	return size, f.Truncate(size)
}

// trim deletes the files that ended before the given time or exceed the size limit. It returns when
// the last of them ended.
func (s series) trim(before time.Time) (until time.Time, _ error) {
	files, err := s.files()
	var newer int64
	for _, f := range slices.Backward(files) {
		if newer >= seriesSize-fileSize || f.ended.Before(before) {
			until, err = later(until, f.ended), errors.Join(err, s.fs.Remove(f.path))
		} else {
			newer += s.size(f)
		}
	}
	return until, err
}

func readFile(fs vfs.FS, path string) ([]byte, error) {
	f, err := fs.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, _ := f.Size() // only a hint
	data := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
	_, err = data.ReadFrom(f)
	return data.Bytes(), err
}
