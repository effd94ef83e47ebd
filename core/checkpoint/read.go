package checkpoint

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/files/vfs"
)

// ErrCorrupt means that a file is not a complete bbolt database, or does not match its digest.
var ErrCorrupt = errors.New("checkpoint is corrupt")

// A Reader reads a bbolt file. It is not safe for concurrent use.
type Reader struct {
	src     io.ReaderAt
	closer  io.Closer
	size    int64 // including the digest
	digest  bool
	meta    meta
	names   []string
	buckets map[string]subBucket
}

// A subBucket is a bucket's entry in the root bucket.
type subBucket struct {
	root   uint64
	inline []byte // the bucket's only page, if root is 0
}

// Open opens a file and, if it carries a digest, verifies it.
func Open(fsys vfs.FS, name string) (*Reader, error) { return open(fsys, name, true) }

func open(fsys vfs.FS, name string, verify bool) (*Reader, error) {
	f, err := fsys.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("checkpoint: %w", err)
	}
	r, err := openFile(f, verify)
	if err != nil {
		return nil, fmt.Errorf("checkpoint: %s: %w", name, errors.Join(err, f.Close()))
	}
	return r, nil
}

func openFile(f vfs.File, verify bool) (*Reader, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	if verify {
		if err := verifyDigest(f, size); err != nil {
			return nil, err
		}
	}
	r, err := NewReader(f, size)
	if err != nil {
		return nil, err
	}
	r.closer = f
	return r, nil
}

// NewReader returns a Reader for a database of size bytes, including the digest if there is one. It
// does not verify the digest.
func NewReader(src io.ReaderAt, size int64) (*Reader, error) {
	r := &Reader{src: src, size: size, digest: hasDigest(size), buckets: make(map[string]subBucket)}
	if err := r.readMeta(); err != nil {
		return nil, err
	}
	w := r.newWalk(func(key, value []byte, flags uint32) error {
		if flags&bucketLeafFlag == 0 {
			return fmt.Errorf("%w: root entry %q is not a bucket", ErrCorrupt, key)
		}
		if len(value) < bucketHeader {
			return fmt.Errorf("%w: bucket %q has no header", ErrCorrupt, key)
		}
		r.names = append(r.names, string(key))
		sub := subBucket{root: binary.LittleEndian.Uint64(value)}
		if sub.root == 0 {
			sub.inline = bytes.Clone(value[bucketHeader:])
		}
		r.buckets[string(key)] = sub
		return nil
	})
	if err := w.visitTree(r.meta.root, 0); err != nil {
		return nil, err
	}
	return r, nil
}

// sector is a size that divides every page size. If a file's size modulo sector equals the size of
// a digest, the file is assumed to end with a digest. etcd uses the same rule.
const sector = 512

func hasDigest(size int64) bool { return size%sector == digestSize }

func verifyDigest(src io.ReaderAt, size int64) error {
	if !hasDigest(size) {
		return nil
	}
	hash := sha256.New()
	if _, err := io.CopyBuffer(struct{ io.Writer }{hash}, io.NewSectionReader(src, 0, size-digestSize), make([]byte, min(size, 1<<20))); err != nil {
		return err
	}
	var want [digestSize]byte
	if _, err := src.ReadAt(want[:], size-digestSize); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if simbug.On(simbug.RotInCheckpoint) {
		return nil
	}
	if got := hash.Sum(nil); !bytes.Equal(got, want[:]) {
		return fmt.Errorf("%w: SHA-256 is %x, but the stored digest is %x", ErrCorrupt, got, want)
	}
	return nil
}

// readMeta finds the newest valid meta page. The page size is stored in the meta pages, so if the
// first one is damaged, readMeta tries each possible offset of the second.
func (r *Reader) readMeta() error {
	read := func(off int64) (meta, error) {
		var b [metaSize]byte
		if n, err := r.src.ReadAt(b[:], off+pageHeaderSize); n < len(b) {
			if errors.Is(err, io.EOF) {
				err = errMeta
			}
			return meta{}, err
		}
		m, err := decodeMeta(b[:])
		if err == nil && (m.pageSize < 1024 || m.pageSize > 1<<16 || m.pageSize&(m.pageSize-1) != 0) {
			err = errMeta
		}
		return m, err
	}
	found := false
	consider := func(off int64) error {
		m, err := read(off)
		switch {
		case errors.Is(err, errMeta), err == nil && off != 0 && off != int64(m.pageSize):
			return nil
		case err != nil:
			return err
		}
		if !found || m.txid > r.meta.txid {
			r.meta, found = m, true
		}
		return nil
	}
	if err := consider(0); err != nil {
		return err
	}
	if found {
		if err := consider(int64(r.meta.pageSize)); err != nil {
			return err
		}
	}
	for size := int64(1024); size <= 1<<16 && !found; size *= 2 {
		if err := consider(size); err != nil {
			return err
		}
	}
	switch data := r.dataSize(); {
	case !found:
		return fmt.Errorf("%w: no valid meta page", ErrCorrupt)
	case r.meta.highest < 3 || r.meta.highest > uint64(data)/uint64(r.meta.pageSize):
		return fmt.Errorf("%w: a file of %d bytes cannot hold %d pages of %d bytes", ErrCorrupt, data, r.meta.highest, r.meta.pageSize)
	}
	return nil
}

func (r *Reader) dataSize() int64 {
	if r.digest {
		return r.size - digestSize
	}
	return r.size
}

// Size returns the file's size, digest included.
func (r *Reader) Size() int64 { return r.size }

// HasDigest reports whether the file has a digest.
func (r *Reader) HasDigest() bool { return r.digest }

// Verify checks the file against its digest, if it has one.
func (r *Reader) Verify() error { return verifyDigest(r.src, r.size) }

// HasPartialTail reports whether the file ends with neither a complete page nor a digest, because
// it was truncated or appended to.
func (r *Reader) HasPartialTail() bool { return !r.digest && r.size%sector != 0 }

// Buckets returns the names of all buckets, sorted.
func (r *Reader) Buckets() []string { return r.names }

// Has reports whether the named bucket exists.
func (r *Reader) Has(bucket string) bool {
	_, ok := r.buckets[bucket]
	return ok
}

// Each calls visit for each pair of a bucket in key order, until it returns an
// error. A bucket that doesn't exist has no pairs; see Has. The slices are valid
// only during the call.
func (r *Reader) Each(bucket string, visit func(key, value []byte) error) error {
	sub, ok := r.buckets[bucket]
	if !ok {
		return nil
	}
	w := r.newWalk(func(key, value []byte, flags uint32) error {
		if flags&bucketLeafFlag != 0 {
			return fmt.Errorf("%w: bucket %q contains the nested bucket %q, which etcd never writes", ErrCorrupt, bucket, key)
		}
		return visit(key, value)
	})
	if sub.root == 0 {
		return w.visitLeaf(sub.inline)
	}
	return w.visitTree(sub.root, 0)
}

// Get returns a copy of one value. It scans the bucket, so use it only for small ones.
func (r *Reader) Get(bucket, key string) (value []byte, ok bool, err error) {
	err = r.Each(bucket, func(k, v []byte) error {
		switch bytes.Compare(k, []byte(key)) {
		case -1:
			return nil
		case 0:
			value, ok = bytes.Clone(v), true
		}
		return errStop
	})
	if errors.Is(err, errStop) {
		err = nil
	}
	return value, ok, err
}

var errStop = errors.New("found")

// Raw returns a reader of the file's bytes, including the digest.
func (r *Reader) Raw() *io.SectionReader { return io.NewSectionReader(r.src, 0, r.size) }

// Close closes the file.
func (r *Reader) Close() error {
	if r.closer == nil {
		return nil
	}
	return r.closer.Close()
}
