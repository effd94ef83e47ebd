package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"sync"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/internal/base/varint"
	"github.com/musterhq/muster/internal/files/vfs"
)

// ErrReleased means that a Reader's next entry precedes the log's start.
var ErrReleased = errors.New("the entry is no longer in the log")

// ReaderMemory is the size of a Reader's buffer. It does not depend on the size of the entries.
const ReaderMemory = 128 << 10

// maxRecordHeader is the size of the longest record without its data.
const maxRecordHeader = 2 + 3*binary.MaxVarintLen64

var readBuffers = sync.Pool{New: func() any { return new([ReaderMemory]byte) }}

// An EntryHeader describes an entry without its data.
type EntryHeader struct {
	Position
	Type raftpb.EntryType
	Size int64 // length of the data
}

// A Reader reads committed entries from the files of an open Log, concurrently with the Log's
// owner. Next advances to an entry, and Read returns its data. A Reader keeps no file open between
// calls, so it neither delays ReleaseBefore nor keeps the space of a removed file in use. A Reader
// must not be used after an error other than io.EOF.
//
// The files also hold entries that were overwritten. Raft guarantees that an index and a term
// identify an entry, so a Reader takes the first record that has the index that it wants and the
// term that the log now has at that index.
type Reader struct {
	fs    vfs.FS
	dir   string
	index *index

	next           uint64 // index of the entry that Next returns
	term, termLast uint64 // the entries from next to termLast are committed and have this term

	seg       extent // zero until the first call of Next
	nextBatch int64  // offset of the batch after the current one
	off, end  int64  // the records of the current batch that are not read yet
	data      int64  // offset of the current entry's unread data, which ends at off

	buf    []byte // content of seg from bufOff on
	bufOff int64
}

// NewReader returns a Reader that starts with the entry at index first. Unlike the other methods of
// Log, it may be called from any goroutine.
func (l *Log) NewReader(first uint64) *Reader {
	return &Reader{fs: l.cfg.FS, dir: l.cfg.Dir, index: &l.index, next: first}
}

// Next advances to the next entry. It returns io.EOF if that entry's index is above committed. The
// entries up to committed must have been synced, and must never be overwritten.
func (r *Reader) Next(committed uint64) (h EntryHeader, err error) {
	if r.next > committed {
		return h, io.EOF
	}
	if r.next > r.termLast || r.next == 0 {
		if r.term, r.termLast, err = r.index.termOf(r.next, committed); err != nil {
			return h, r.wrap(err)
		}
	}
	for want := (Position{r.next, r.term}); h.Position != want; {
		if r.off < r.end {
			h, err = r.readRecord()
		} else {
			err = r.readBatch()
		}
		if errors.Is(err, ErrReleased) {
			err = r.seek() // a later segment may hold the entry
		}
		if err != nil {
			return EntryHeader{}, r.wrap(err)
		}
	}
	r.next++
	return h, nil
}

// Read reads the data of the current entry.
func (r *Reader) Read(p []byte) (int, error) {
	if r.data == r.off {
		return 0, io.EOF
	}
	b, err := r.peek(r.data, 1)
	if err != nil {
		return 0, fmt.Errorf("wal: read entry %d: %w", r.next-1, err)
	}
	n := copy(p, b[:min(int64(len(b)), r.off-r.data)])
	r.data += int64(n)
	return n, nil
}

// Pause frees the Reader's buffer until it is needed again.
func (r *Reader) Pause() {
	if r.buf != nil {
		readBuffers.Put((*[ReaderMemory]byte)(r.buf[:ReaderMemory]))
		r.buf = nil
	}
}

func (r *Reader) wrap(err error) error { return fmt.Errorf("wal: read entry %d: %w", r.next, err) }

func (r *Reader) seek() error {
	seg, off, err := r.index.seek(r.next)
	r.moveTo(seg, off)
	return err
}

func (r *Reader) moveTo(seg extent, off int64) {
	r.seg, r.nextBatch, r.buf = seg, off, r.buf[:0]
	r.off, r.end, r.data = 0, 0, 0
}

// readBatch advances to the next batch and verifies it. At the end of a segment, it only advances
// to the next segment.
func (r *Reader) readBatch() error {
	if r.nextBatch >= r.seg.end {
		seg, last, err := r.index.extent(r.seg.seq)
		switch {
		case err != nil:
			return err
		case r.nextBatch < seg.end:
			r.seg = seg
		case last:
			return errors.New("the entry has not been written")
		default:
			seg, _, err = r.index.extent(seg.seq + 1)
			r.moveTo(seg, headerSize)
			return err
		}
	}
	at := r.nextBatch
	b, err := r.peek(at, batchHeaderSize)
	if err != nil {
		return err
	}
	h, err := decodeBatchHeader(b, at, r.seg.seed)
	start := at + batchHeaderSize
	end := start + int64(h.length)
	if err != nil || end > r.seg.end {
		return r.corrupt(at)
	}
	// A batch may be far larger than the buffer. It is then read twice.
	sum := r.seg.seed
	for off := start; off < end; off += int64(len(b)) {
		if b, err = r.peek(off, end-off); err != nil {
			return err
		}
		b = b[:min(int64(len(b)), end-off)]
		sum = crc32.Update(sum, castagnoli, b)
	}
	if sum != h.payloadCRC {
		return r.corrupt(at)
	}
	r.off, r.end, r.nextBatch = start, end, at+padded(int(end-at))
	return nil
}

// readRecord advances past the next record. The result is zero unless the record is an entry.
func (r *Reader) readRecord() (h EntryHeader, err error) {
	b, err := r.peek(r.off, min(maxRecordHeader, r.end-r.off))
	if err != nil {
		return h, err
	}
	b = b[:min(int64(len(b)), r.end-r.off)]
	in := varint.Reader{Rest: b[1:]}
	var size uint64
	switch {
	case b[0] == recHardState:
		_, _, _ = in.Uint(), in.Uint(), in.Uint()
	case b[0] == recEntry && len(b) > 1:
		h.Type = raftpb.EntryType(in.Byte())
		h.Term, h.Index, size = in.Uint(), in.Uint(), in.Uint()
	default:
		in.Failed = true
	}
	data := r.off + int64(len(b)-len(in.Rest))
	if in.Failed || size > uint64(r.end-data) {
		return EntryHeader{}, r.corrupt(r.off)
	}
	h.Size = int64(size)
	r.data, r.off = data, data+h.Size
	return h, nil
}

func (r *Reader) corrupt(off int64) error {
	return fmt.Errorf("%w: %s at offset %d (remove this member from the cluster, move its data directory aside and add it again)",
		ErrCorrupt, filepath.Join(r.dir, r.seg.name), off)
}

// peek returns the segment's content from off on. The result has at least n bytes, unless the
// buffer or the rest of the segment is smaller.
func (r *Reader) peek(off, n int64) ([]byte, error) {
	size := min(ReaderMemory, r.seg.end-off)
	if skip := off - r.bufOff; skip >= 0 && skip+min(n, size) <= int64(len(r.buf)) {
		return r.buf[skip:], nil
	}
	if r.buf == nil {
		r.buf = readBuffers.Get().(*[ReaderMemory]byte)[:]
	}
	r.buf, r.bufOff = r.buf[:size], off
	err := r.fill()
	// The Log updates the index before it removes a file, and before another Log can rewrite one.
	if _, _, gone := r.index.extent(r.seg.seq); gone != nil {
		err = gone
	}
	if err != nil {
		r.buf = r.buf[:0]
	}
	return r.buf, err
}

func (r *Reader) fill() error {
	f, err := r.fs.OpenFile(filepath.Join(r.dir, r.seg.name), os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	n, err := f.ReadAt(r.buf, r.bufOff)
	switch {
	case n == len(r.buf):
		err = nil
	case errors.Is(err, io.EOF):
		err = r.corrupt(r.bufOff + int64(n))
	}
	return errors.Join(err, f.Close())
}
