package wal

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/internal/files/vfs"
)

// Recovered holds the contents of the log that Open read.
type Recovered struct {
	Metadata  Metadata
	HardState *raftpb.HardState // nil if none was ever appended
	Start     Position          // the log position just before the first entry
	Entries   []*raftpb.Entry   // the entries, with consecutive indexes
	Covered   int64             // size of the entries up to Config.Checkpoint in the files
	Skipped   int64             // size of the entries from Config.Checkpoint to Start; see Config.MaxLoad
	Repaired  string            // describes the incomplete end that was discarded, if any
}

// Open reads the log in cfg.Dir, repairs the effects of a crash and prepares the log for appending.
// See the package comment for the rules.
func Open(cfg Config) (*Log, *Recovered, error) {
	r, err := read(cfg)
	if err != nil {
		return nil, nil, err
	}
	if r.repaired != "" {
		r.cfg.Logger.Warn("repaired the log: "+r.repaired, "dir", r.cfg.Dir, "last_index", r.state.last.Index)
	}
	l, err := r.resume()
	if vfs.IsFull(err) {
		err = fmt.Errorf("%w (%s)", err, remedyFull)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("wal: open %s: %w", cfg.Dir, err)
	}
	return l, r.contents(), nil
}

// Read returns the contents that Open would return, and changes no file.
func Read(cfg Config) (*Recovered, error) {
	r, err := read(cfg)
	if err != nil {
		return nil, err
	}
	return r.contents(), nil
}

// ReadIntact is like Read, but also accepts a damaged log. It returns the intact entries that continue
// the log after the given index. The error is that of Read if no segment is readable.
func ReadIntact(cfg Config, after uint64) (*Recovered, error) {
	cfg.Checkpoint = after
	rec, damage := Read(cfg)
	if !errors.Is(damage, ErrCorrupt) {
		return rec, damage
	}
	names, err := cfg.FS.ReadDir(cfg.Dir)
	if err != nil {
		return nil, err
	}

	r := &recovery{cfg: cfg}
	for _, name := range names {
		h, size, err := r.readHeader(name)
		if err != nil || h.name() != name {
			continue
		}
		if h.pos.Index <= after || len(r.segs) == 0 {
			r.segs = nil // damage in earlier segments does not matter
		} else if last := r.segs[len(r.segs)-1]; h.reset || h.seq != last.seq+1 || h.md != last.md {
			break
		}
		r.segs = append(r.segs, segment{header: h, name: name, size: size})
	}
	if len(r.segs) == 0 {
		return nil, damage
	}

	r.begin()
	for i := 0; err == nil && i < len(r.segs); i++ {
		err = r.replay(i)
	}
	if err != nil && !errors.Is(err, ErrCorrupt) {
		return nil, err
	}
	return r.contents(), nil
}

func read(cfg Config) (*recovery, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	r := &recovery{cfg: cfg}
	err = r.findSegments()
	for i := 0; err == nil && i < len(r.segs); i++ {
		err = r.replay(i)
	}
	if err != nil {
		return nil, fmt.Errorf("wal: open %s: %w", cfg.Dir, err)
	}
	return r, nil
}

func (r *recovery) contents() *Recovered {
	return &Recovered{
		Metadata: r.segs[0].md, HardState: r.state.hard.proto(),
		Start: r.start, Entries: r.entries, Covered: r.covered, Skipped: r.skipped,
		Repaired: r.repaired,
	}
}

// recovery holds the state of Open while it reads the log.
type recovery struct {
	cfg      Config
	segs     []segment
	obsolete []string // segments that a Reset made obsolete

	buf      []byte // content of the segment being read
	used     int64  // length of buf without its trailing zeros
	start    Position
	state    state
	maxIndex uint64 // highest index in the batch being read
	entries  []*raftpb.Entry
	loaded   int64 // size of the entries' data
	covered  int64 // see Recovered.Covered
	skipped  int64 // see Recovered.Skipped
	terms    index // holds only the terms, including those of the entries before start
	slab     []entrySlab

	closed   bool // the last batch read is the marker of Close
	repaired string

	lastBatches []batch // valid batches of the last segment that resume may copy
	end         int64   // file offset just after the last valid batch
	needed      int64   // size below which the last segment would look cut short
	numDurable  int     // how many of the batches in lastBatches are known to be durable
}

// batch is a valid batch of the last segment.
type batch struct {
	off     int64
	before  state // state before this batch
	payload []byte
	max     uint64
}

func (r *recovery) corrupt(name string, off int64, format string, args ...any) error {
	return fmt.Errorf("%w: %s at offset %d: %s",
		ErrCorrupt, filepath.Join(r.cfg.Dir, name), off, fmt.Sprintf(format, args...))
}

// findSegments reads the segment headers and determines which segments make up the log.
func (r *recovery) findSegments() error {
	names, err := r.cfg.FS.ReadDir(r.cfg.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return ErrNotExist
	}
	if err != nil {
		return err
	}
	for _, name := range names {
		seq, ok := parseName(name)
		if !ok {
			continue
		}
		h, size, err := r.readHeader(name)
		if err != nil {
			return err
		}
		if h.seq != seq || h.name() != name {
			return r.corrupt(name, 0, "the header belongs to segment %s", h.name())
		}
		// A reset makes all earlier segments obsolete. The files are read in sequence order, so
		// r.segs holds exactly those segments.
		if h.reset {
			for _, s := range r.segs {
				r.obsolete = append(r.obsolete, s.name)
			}
			r.segs = nil
		}
		r.segs = append(r.segs, segment{header: h, name: name, size: size})
	}
	if len(r.segs) == 0 {
		return ErrNotExist
	}
	for i, s := range r.segs[1:] {
		switch prev := r.segs[i]; {
		case s.seq != prev.seq+1:
			return r.corrupt(s.name, 0, "the previous segment, number %d, is missing", s.seq-1)
		case s.md != prev.md:
			return r.corrupt(s.name, 0, "the segment belongs to node %x of cluster %x, but the previous segment belongs to node %x of cluster %x",
				s.md.NodeID, s.md.ClusterID, prev.md.NodeID, prev.md.ClusterID)
		}
	}
	r.begin()
	return nil
}

// begin prepares to replay the first segment.
func (r *recovery) begin() {
	r.start = r.segs[0].pos
	r.state = state{last: r.start, hard: r.segs[0].hard}
	r.terms.noteTerm(r.start)
}

func (r *recovery) open(name string, read func(f io.ReaderAt, size int64) error) error {
	f, err := r.cfg.FS.OpenFile(filepath.Join(r.cfg.Dir, name), os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	size, err := f.Size()
	if err == nil {
		err = read(f, size)
	}
	return errors.Join(err, f.Close())
}

func (r *recovery) readHeader(name string) (h header, size int64, err error) {
	err = r.open(name, func(f io.ReaderAt, n int64) error {
		size = n
		b := make([]byte, min(n, headerSize))
		if _, err := f.ReadAt(b, 0); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		var err error
		h, err = decodeHeader(b)
		if err != nil && !errors.Is(err, ErrVersion) {
			return r.corrupt(name, 0, "%v", err)
		}
		return err
	})
	return h, size, err
}

// replay reads segment i. It stops at the segment's end offset, which is stored in the header of
// the next segment. The last segment has no such offset, so it is read until the data is no longer
// valid.
func (r *recovery) replay(i int) error {
	seg := &r.segs[i]
	if seg.pos != r.state.last || seg.hard != r.state.hard {
		return r.corrupt(seg.name, 0, "the segment begins after entry %d of term %d, but the previous segment ends with entry %d of term %d",
			seg.pos.Index, seg.pos.Term, r.state.last.Index, r.state.last.Term)
	}
	if err := r.open(seg.name, r.load); err != nil {
		return err
	}
	last := i == len(r.segs)-1
	limit := int64(len(r.buf))
	if !last {
		limit = r.segs[i+1].prevEnd
	}
	seed := crcSeed(seg.salt, seg.seq)
	off, watermark := int64(headerSize), int64(headerSize)
	for off < limit {
		h, payload, next, err := parseBatch(r.buf, off, seed)
		if err != nil {
			break
		}
		// Copy the payload, because the decoded entries point into it and the read buffer is
		// reused.
		b := batch{off: off, before: r.state, payload: append([]byte(nil), payload...)}
		r.maxIndex = 0
		if err := decodeRecords(b.payload, r); err != nil {
			return r.corrupt(seg.name, off, "a batch has a valid checksum but contains invalid records: %v", err)
		}
		b.max, r.closed = r.maxIndex, last && h.kind == kindClosed
		seg.marks = seg.marks.add(mark{off, b.before.last.Index})
		seg.max = max(seg.max, b.max)
		watermark = max(watermark, h.watermark)
		if last {
			r.keepBatch(b, watermark)
		}
		if r.cfg.OnLoad != nil {
			r.cfg.OnLoad(r.loaded + r.skipped)
		}
		off = next
	}
	switch {
	case last:
		return r.checkTail(seg, off, watermark, seed)
	case off != limit:
		return r.corrupt(seg.name, off, "no valid batch found, but this segment is not the last and should contain data up to offset %d", limit)
	}
	return nil
}

// keepBatch adds a batch of the last segment, and drops those that resume will not copy.
func (r *recovery) keepBatch(b batch, watermark int64) {
	r.lastBatches = append(r.lastBatches, b)
	for !r.isSmall(b.off) && r.lastBatches[0].off < watermark {
		r.lastBatches[0] = batch{}
		r.lastBatches = r.lastBatches[1:]
	}
}

// isSmall reports whether a last segment that ends at the given offset is copied entirely.
func (r *recovery) isSmall(end int64) bool { return end-headerSize <= r.cfg.SegmentSize/8 }

// checkTail determines what follows the last segment's valid batches: nothing, a write that a crash
// interrupted (a torn tail), the end of a file that was cut short, or corruption.
func (r *recovery) checkTail(seg *segment, end, watermark int64, seed uint32) error {
	tail := r.used - end
	for off := end; off < r.used; off += batchAlign {
		if h, err := parseBatchHeader(r.buf, off, seed); err == nil && h.watermark > end {
			return r.corrupt(seg.name, end, "no valid batch found, although all data before offset %d had been synced to disk", h.watermark)
		}
	}
	size := int64(len(r.buf))
	r.needed = end + batchHeaderSize
	if h, err := parseBatchHeader(r.buf, end, seed); err == nil {
		r.needed += int64(h.length)
	}

	// A file that has lost only unused space still shows the marker of Close, or zeros.
	endsEarly := !r.closed && size < r.needed
	switch {
	case endsEarly && seg.wasCut(size, end, r.needed):
		return r.corrupt(seg.name, end, "the file was cut short to %d bytes, or the next file is missing, "+
			"so acknowledged writes may be missing; if it is a copy, copy it again", size)
	case endsEarly && seg.allocated == 0 && size < r.cfg.SegmentSize:
		r.repaired = fmt.Sprintf("%s, from an earlier release, has only %d bytes; "+
			"unless the disk was full, it was cut short and acknowledged writes may be lost", seg.name, size)
	case tail > 0:
		r.repaired = fmt.Sprintf("discarded an incomplete write of %d bytes at offset %d of %s; that write was never acknowledged", tail, end, seg.name)
	}
	r.end, r.numDurable = end, len(r.lastBatches)
	for i, b := range r.lastBatches {
		if b.off >= watermark {
			r.numDurable = i
			break
		}
	}
	return nil
}

// minOldSegment is the least that release 0.9.0 or earlier preallocated.
const minOldSegment = 256 << 10

// wasCut reports whether the last segment's file has lost its end. The file has the given size,
// and lacks part of the batch, or of the room for a batch header, between the offsets end and next.
func (h header) wasCut(size, end, next int64) bool {
	if h.allocated > 0 {
		return size < h.allocated
	}

	// Without a recorded size, accept what the release that wrote the file could have left.
	filled := next == end+batchHeaderSize
	grew := end == headerSize // a first batch was allowed to extend the file, and may be torn
	if (filled || grew) && size >= minOldSegment {
		return false
	}
	// A failed start on a full disk trimmed the file after its last batch. That hardly ever falls on
	// the end of a page, where an interrupted copy stops.
	const pageSize = 4096
	trimmed := size == end || size == end+batchHeaderSize
	return !trimmed || size%pageSize == 0
}

// trimZeros returns b without its trailing zeros, skipping a block at a time where possible.
func trimZeros(b []byte) []byte {
	const block = 4096
	for bytes.HasSuffix(b, zeros[:block]) {
		b = b[:len(b)-block]
	}
	return bytes.TrimRight(b, "\x00")
}

// A sparseFile knows from which offset on it has never been written.
type sparseFile interface {
	Written() (end int64, ok bool)
}

// holeSample is how much of the unwritten space is read anyway. Some file systems have reported
// holes in recently written data.
const holeSample = 256 << 10

// load fills buf with a whole segment. It skips the preallocated space, because reading that would
// take most of the CPU time that a small member needs to start.
func (r *recovery) load(f io.ReaderAt, size int64) error {
	if int64(cap(r.buf)) < size {
		r.buf = make([]byte, size)
	} else {
		r.buf = r.buf[:size]
		clear(r.buf)
	}

	if sparse, ok := f.(sparseFile); ok {
		if end, ok := sparse.Written(); ok && end+holeSample < size {
			if err := r.fill(f, end+holeSample); err != nil || r.used <= end {
				return err
			}
		}
	}
	return r.fill(f, size)
}

// fill reads the first size bytes of f into buf.
func (r *recovery) fill(f io.ReaderAt, size int64) error {
	n, err := f.ReadAt(r.buf[:size], 0)
	r.used = int64(len(trimZeros(r.buf[:n])))
	if errors.Is(err, io.EOF) && int64(n) == size {
		err = nil
	}
	return err
}

// resume copies the batches that are not known to be durable into a new segment, and opens that
// segment for appending.
func (r *recovery) resume() (*Log, error) {
	old := r.segs[len(r.segs)-1]
	l := &Log{cfg: r.cfg, md: old.md, buffered: r.state, written: r.state}
	carried := r.lastBatches[r.numDurable:]
	h := header{md: old.md, seq: old.seq + 1, pos: r.state.last, hard: r.state.hard, prevEnd: r.end}
	if len(carried) > 0 {
		h.pos, h.hard, h.prevEnd = carried[0].before.last, carried[0].before.hard, carried[0].off
	}
	replace := r.isSmall(r.end)
	if replace {
		carried, h = r.lastBatches, old.header
	}
	l.segs = r.segs[:len(r.segs)-1]
	if !replace {
		l.segs = r.segs
	}
	var payloads [][]byte
	var top uint64
	for _, b := range carried {
		if len(b.payload) > 0 {
			payloads = append(payloads, b.payload)
			top = max(top, b.max)
		}
	}
	for _, s := range l.segs {
		l.index.begin(s, 0) // the next segment sets the end
	}
	// If the disk is full, release the unused preallocated space of the old segment. The rest must
	// not look cut short if this start fails.
	l.makeRoom = func() { r.cfg.trim(&old, min(old.size, r.needed)) }
	if err := l.beginSegment(h, payloads, 0); err != nil {
		return nil, err
	}
	l.makeRoom = nil
	r.completeIndex(l, carried)
	l.segs[len(l.segs)-1].max = top
	if !replace {
		r.cfg.trim(&l.segs[len(l.segs)-2], h.prevEnd)
	}
	for _, name := range r.obsolete {
		if err := l.remove(name); err != nil {
			r.cfg.Logger.Warn("could not remove an obsolete log segment", "file", name, "err", err)
		}
	}
	return l, nil
}

// completeIndex adds the log's terms to its index, and the batches that were copied into its last
// segment.
func (r *recovery) completeIndex(l *Log, carried []batch) {
	l.index.terms = r.terms.terms
	off := int64(headerSize)
	for _, b := range carried {
		if len(b.payload) > 0 {
			l.index.wrote(mark{off, b.before.last.Index}, l.off)
			off += padded(batchHeaderSize + len(b.payload))
		}
	}
}
