package history

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

const (
	chunkSize = 512 << 10
	// copyOverlap is how far a copy reaches into the member's own record. It allows for events that
	// the peer wrote late, and for its clock.
	copyOverlap = time.Minute
)

var errNotOpen = errors.New("the history is not open")

// An Index lists what a member's history holds. Members send it to each other.
type Index struct {
	Files []File `json:"files,omitempty"`
	Gaps  []Gap  `json:"gaps,omitempty"`
}

// A File is an entry of an [Index].
type File struct {
	Name  string    `json:"name"`
	Kind  Kind      `json:"kind"`
	Began time.Time `json:"began"`
	Ended time.Time `json:"ended"`
}

// A Chunk names a part of a [File]. Members send it to each other.
type Chunk struct {
	Kind   Kind   `json:"kind"`
	Name   string `json:"name"`
	Offset int64  `json:"offset"`
}

// Began returns when the indexed history begins, or the zero time if it is as old as the cluster.
func (x *Index) Began() time.Time { return beginning(x.Gaps) }

// Began returns when the history begins, or the zero time if it is as old as the cluster.
func (l *Log) Began() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return beginning(l.mu.state.Gaps)
}

func isBeginning(g Gap) bool { return g.Cause == Began }

func beginning(gaps []Gap) time.Time {
	if i := slices.IndexFunc(gaps, isBeginning); i >= 0 {
		return gaps[i].To
	}
	return time.Time{}
}

func (l *Log) seriesOf(kind Kind) (series, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.mu.source.fs == nil || l.mu.closed:
		return series{}, errNotOpen
	case !slices.Contains(Kinds, kind):
		return series{}, fmt.Errorf("unknown kind of event %q", kind)
	}
	return series{l.mu.source.fs, l.mu.source.dir, kind}, nil
}

// Index writes the queued events, and lists the files for a peer that wants to copy them.
func (l *Log) Index() (x Index, _ error) {
	l.flush()
	l.mu.Lock()
	x.Gaps = slices.Clone(l.mu.state.Gaps) // first, so that the files cover all that it claims
	l.mu.Unlock()

	for _, kind := range Kinds {
		s, err := l.seriesOf(kind)
		if err != nil {
			return Index{}, err
		}
		files, err := s.files()
		if err != nil {
			return Index{}, err
		}
		for _, f := range files {
			x.Files = append(x.Files, File{filepath.Base(f.path), kind, f.began, f.ended})
		}
	}
	return x, nil
}

// ReadChunk returns a part of a file that [Log.Index] lists. Only the last part is shorter than
// chunkSize, which therefore must never change.
func (l *Log) ReadChunk(c Chunk) ([]byte, error) {
	s, err := l.seriesOf(c.Kind)
	if err != nil {
		return nil, err
	}
	files, _ := s.files() // after an error, the file is not found
	i := slices.IndexFunc(files, func(f file) bool { return filepath.Base(f.path) == c.Name })
	if i < 0 || c.Offset < 0 {
		return nil, fmt.Errorf("the history has no file %q with the offset %d", c.Name, c.Offset)
	}

	f, err := s.fs.OpenFile(files[i].path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.NewSectionReader(f, c.Offset, chunkSize))
}

// Copy adds what a peer has recorded before this history began, and takes over the peer's gaps in
// that time. It calls read for the result of the peer's [Log.ReadChunk], and holds one chunk at a time.
//
// After an error or a crash, the next call skips the files that are complete. An event that is then
// stored twice is still read once. Calls must not overlap.
func (l *Log) Copy(from Index, read func(Chunk) ([]byte, error)) error {
	began := l.Began()
	if !from.Began().Before(began) {
		return nil
	}

	end := began.Add(copyOverlap)
	for _, f := range slices.Backward(from.Files) {
		if f.Began.After(end) || !slices.Contains(Kinds, f.Kind) { // a later release may have more kinds
			continue
		}
		if err := l.copyFile(f, end, read); err != nil {
			return fmt.Errorf("copy %s: %w", f.Name, err)
		}
	}

	l.mu.Lock()
	l.mu.state.inheritGaps(from.Gaps, began)
	l.mu.Unlock()
	l.Expire()
	l.flush()
	return nil
}

func (l *Log) copyFile(f File, end time.Time, read func(Chunk) ([]byte, error)) error {
	s, err := l.seriesOf(f.Kind)
	if err != nil {
		return err
	}
	path := s.copyAt(f.Began, earlier(f.Ended, end)).path
	if _, err := s.fs.Stat(path); err == nil {
		return nil
	}
	if err := s.fs.MkdirAll(s.dir, vfs.DirPerm); err != nil {
		return err
	}

	// With one temporary name, crashes cannot leave more than one partial file.
	options := atomicfile.Options{FS: s.fs, Temp: filepath.Join(s.dir, "copy.tmp")}
	return atomicfile.Write(path, options, func(w io.Writer) error {
		for c := (Chunk{Kind: f.Kind, Name: f.Name}); c.Offset < seriesSize; c.Offset += chunkSize {
			data, err := read(c)
			if err != nil {
				return err
			}
			if _, err := w.Write(data); err != nil || len(data) < chunkSize {
				return err
			}
		}
		return nil
	})
}
