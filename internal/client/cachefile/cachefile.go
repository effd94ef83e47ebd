package cachefile

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"iter"
	"os"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/sdk"
)

// version is the version of the file format.
const version = 1

// maxSize limits the size of a readable file. It is enough for a million instances.
const maxSize = 1 << 30

// maxHead limits the length of the first line.
const maxHead = 16 << 20

// Head describes the contents of a cache file.
type Head struct {
	Version  int       `json:"copy"`
	Prefix   string    `json:"prefix"`
	Revision int64     `json:"revision"`
	Time     time.Time `json:"time"` // when the keys were last known to be current
	Keys     int       `json:"keys"`
	// Identity identifies the cluster that Revision belongs to. Files that early releases stored
	// lack it.
	binding.Identity
}

// ErrUnusable means that a file is damaged, has another format, or caches another prefix.
var ErrUnusable = errors.New("no usable cache file")

func unusable(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrUnusable, fmt.Sprintf(format, args...))
}

// Write atomically replaces the copy at path and returns its size. It sets head.Version and
// head.Keys. The keys must be sorted.
func Write(path string, head Head, keys iter.Seq[sdk.KV]) (size int64, err error) {
	c, err := Create(path, head.Prefix, func(add func(sdk.KV) error) (Head, error) {
		for kv := range keys {
			if err := add(kv); err != nil {
				return head, err
			}
		}
		return head, nil
	})
	if err != nil {
		return 0, err
	}
	return c.baseSize, nil
}

// Create atomically replaces the copy at path. The function fill adds the keys in order, and then
// returns their revision, time and identity. If it fails, the previous copy stays.
func Create(path, prefix string, fill func(add func(sdk.KV) error) (Head, error)) (*Copy, error) {
	// The head is known last, so the file begins with room for the longest possible one.
	quoted, err := json.Marshal(prefix)
	if err != nil {
		return nil, err
	}
	line := append(bytes.Repeat([]byte(" "), len(quoted)+240), '\n')
	c := &Copy{path: path, baseSize: int64(len(line)) + sha256.Size}
	seal := func() error {
		first, err := json.Marshal(c.head)
		if err != nil {
			return err
		}
		copy(line, first)
		c.sum, err = sealBase(path+".tmp", line)
		return err
	}
	err = atomicfile.Write(path, atomicfile.Options{BeforeRename: seal}, func(w io.Writer) error {
		if _, err := w.Write(line); err != nil {
			return err
		}
		b := baseWriter{w: w}
		c.head, err = fill(b.add)
		c.head.Version, c.head.Prefix, c.head.Keys = version, prefix, b.keys
		c.baseSize += b.size
		return err
	})
	if err != nil {
		return nil, err
	}
	c.baseTime = c.head.Time
	c.journal = NewJournal(path+JournalSuffix, c.sum)
	return c, nil
}

// sealBase writes the first line of a base file and appends the checksum.
func sealBase(path string, line []byte) (sum [sha256.Size]byte, err error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return sum, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if _, err := f.WriteAt(line, 0); err != nil {
		return sum, err
	}
	h := sha256.New()
	size, err := io.Copy(h, io.NewSectionReader(f, 0, maxSize))
	if err != nil {
		return sum, err
	}
	if size > maxSize-sha256.Size {
		return sum, fmt.Errorf("the keys take more than the %d bytes that a cache file can hold", maxSize)
	}
	if _, err := f.WriteAt(h.Sum(sum[:0]), size); err != nil {
		return sum, err
	}
	return sum, f.Sync()
}

// A baseWriter encodes the keys of a base file.
type baseWriter struct {
	w            io.Writer
	body, record []byte
	last         string
	keys         int
	size         int64
}

func (b *baseWriter) add(kv sdk.KV) error {
	if b.keys > 0 && kv.Key <= b.last {
		return errors.New("the keys are not sorted")
	}
	b.body = appendFields(appendKey(b.body[:0], kv.Key), kv)
	b.record = append(binary.AppendUvarint(b.record[:0], uint64(len(b.body))), b.body...)
	b.last, b.keys, b.size = kv.Key, b.keys+1, b.size+int64(len(b.record))
	_, err := b.w.Write(b.record)
	return err
}

// A baseReader reads a base file from start to end.
type baseReader struct {
	file   *os.File
	size   int64
	head   Head
	r      *bufio.Reader // ends before the checksum
	hash   hash.Hash
	record []byte
}

// openBase reads the head of a base file. The caller must close the reader's file.
func openBase(path string) (*baseReader, error) {
	f, size, err := openRegular(path, maxSize)
	if err != nil {
		return nil, err
	}
	b := &baseReader{file: f, size: size, hash: sha256.New()}
	b.r = bufio.NewReaderSize(io.TeeReader(io.LimitReader(f, size-sha256.Size), b.hash), int(min(size, 64<<10)))
	if err := b.readHead(); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return b, nil
}

func (b *baseReader) readHead() error {
	var first []byte
	err := bufio.ErrBufferFull
	for errors.Is(err, bufio.ErrBufferFull) && len(first) < maxHead {
		var part []byte
		part, err = b.r.ReadSlice('\n')
		first = append(first, part...)
	}
	switch {
	case err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, bufio.ErrBufferFull):
		return err
	case err != nil || json.Unmarshal(first, &b.head) != nil || b.head.Version == 0:
		return unusable("it is damaged, or not a cache file")
	case b.head.Version != version:
		return unusable("the file was written by another release, in format version %d", b.head.Version)
	}
	return nil
}

// next returns the next key. Its value is valid until the next call.
func (b *baseReader) next() (sdk.KV, error) {
	size, err := binary.ReadUvarint(b.r)
	if err != nil || size > uint64(b.size) { //nolint:gosec // a file's size is not negative
		return sdk.KV{}, unusable("a key is truncated")
	}
	b.record = slices.Grow(b.record[:0], int(size))[:size] //nolint:gosec // checked above
	if _, err := io.ReadFull(b.r, b.record); err != nil {
		return sdk.KV{}, unusable("a key is truncated: %v", err)
	}
	kv, ok := decodeKV(b.record)
	if !ok {
		return sdk.KV{}, unusable("a key can't be read")
	}
	return kv, nil
}

// verify reads the rest of the file and checks its checksum. It returns the checksum and the number
// of bytes that it has skipped.
func (b *baseReader) verify() (sum [sha256.Size]byte, skipped int64, err error) {
	if skipped, err = io.Copy(io.Discard, b.r); err != nil {
		return sum, 0, err
	}
	if _, err := io.ReadFull(b.file, sum[:]); err != nil || !bytes.Equal(sum[:], b.hash.Sum(nil)) {
		return sum, 0, unusable("the file is damaged: its checksum is wrong")
	}
	return sum, skipped, nil
}

// Read returns the contents of the copy at path, which must cache the given prefix. To read a large
// copy without holding it in memory, use [Open].
func Read(path, prefix string) (Head, []sdk.KV, error) {
	head, keys, err := ReadAny(path)
	if err == nil && head.Prefix != prefix {
		return head, nil, OtherPrefix(head)
	}
	return head, keys, err
}

// OtherPrefix returns the error for a copy that caches another prefix than the expected one.
func OtherPrefix(head Head) error {
	return unusable("the file caches a different prefix, %q", head.Prefix)
}

// ReadAny is like Read but accepts any prefix.
func ReadAny(path string) (Head, []sdk.KV, error) {
	c, err := Open(path)
	if err != nil {
		return Head{}, nil, err
	}
	var keys []sdk.KV
	err = c.Each(nil, func(kv sdk.KV) error {
		keys = append(keys, kv)
		return nil
	})
	if err != nil {
		return Head{}, nil, err
	}
	head := c.Head()
	head.Keys = len(keys)
	return head, keys, nil
}
