package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/files/vfs"
)

const (
	formatVersion = 1
	headerSize    = vfs.Sector
	suffix        = ".wal"
	tempName      = "next" + suffix + ".tmp"
)

var magic = [8]byte{'M', 'U', 'S', 'T', 'W', 'A', 'L', 0}

// A header starts a segment. It records the log position and hard state at that point.
type header struct {
	md      Metadata
	salt    uint64
	seq     uint64 // increases by one for each segment
	pos     Position
	hard    hardState
	prevEnd int64 // end of the valid part of the previous segment
	reset   bool  // all earlier segments are obsolete
	// allocated is the file's size when it was created, or 0 if release 0.9.0 or earlier wrote it.
	allocated int64
}

func (h header) name() string {
	return fmt.Sprintf("%016x-%016x%s", h.seq, h.pos.Index, suffix)
}

// parseName returns the sequence number in name and reports whether it is a segment name.
func parseName(name string) (seq uint64, ok bool) {
	stem, ok := strings.CutSuffix(name, suffix)
	if !ok || len(stem) != 33 {
		return 0, false
	}
	seq, err := strconv.ParseUint(stem[:16], 16, 64)
	index, err2 := strconv.ParseUint(stem[17:], 16, 64)
	if err != nil || err2 != nil {
		return 0, false
	}
	return seq, name == header{seq: seq, pos: Position{Index: index}}.name()
}

func (h header) encode() []byte {
	b := make([]byte, headerSize)
	le := binary.LittleEndian
	copy(b, magic[:])
	le.PutUint32(b[8:], formatVersion)
	var flags uint32
	if h.reset {
		flags |= 1
	}
	if h.hard.set {
		flags |= 2
	}
	le.PutUint32(b[12:], flags)
	for i, v := range []uint64{
		h.salt, h.md.NodeID, h.md.ClusterID, h.seq, h.pos.Index, h.pos.Term,
		h.hard.term, h.hard.vote, h.hard.commit, uint64(h.prevEnd), uint64(h.allocated),
	} {
		le.PutUint64(b[16+8*i:], v)
	}
	le.PutUint32(b[headerSize-4:], crc32.Checksum(b[:headerSize-4], castagnoli))
	return b
}

func decodeHeader(b []byte) (header, error) {
	if len(b) < headerSize {
		return header{}, errors.New("segment header is truncated")
	}
	le := binary.LittleEndian
	if [8]byte(b) != magic {
		return header{}, errors.New("segment header has no magic number")
	}
	if crc32.Checksum(b[:headerSize-4], castagnoli) != le.Uint32(b[headerSize-4:headerSize]) {
		return header{}, errors.New("segment header fails its checksum")
	}
	if v := le.Uint32(b[8:]); v != formatVersion {
		return header{}, fmt.Errorf("%w %d: this release supports version %d; run the release that wrote the log, or a newer release", ErrVersion, v, formatVersion)
	}
	var v [11]uint64
	for i := range v {
		v[i] = le.Uint64(b[16+8*i:])
	}
	flags := le.Uint32(b[12:])
	return header{
		salt: v[0], md: Metadata{v[1], v[2]}, seq: v[3], pos: Position{v[4], v[5]},
		hard:    hardState{set: flags&2 != 0, term: v[6], vote: v[7], commit: v[8]},
		prevEnd: int64(v[9]), reset: flags&1 != 0, allocated: int64(v[10]),
	}, nil
}

// saltFor returns a salt that differs from those of the log's other segments, so that stale bytes
// of one segment never pass the checksums of another.
func (c Config) saltFor(h header) uint64 {
	x := h.md.NodeID ^ h.md.ClusterID<<1 ^ h.seq<<32 ^ uint64(c.Now().UnixNano()) ^ uint64(h.prevEnd)<<7
	x += 0x9e3779b97f4a7c15 // splitmix64
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// create writes a segment with the given header and batch payloads. It preallocates and syncs the
// file under a temporary name, and then renames it. It returns the file, the segment and the offset
// after the payloads. If the disk is full and makeRoom is not nil, create calls makeRoom to free
// some space.
func (c Config) create(h header, payloads [][]byte, room int64, makeRoom func()) (_ vfs.File, _ segment, end int64, err error) {
	h.salt = c.saltFor(h)
	content := encodeSegment(h, payloads)
	end = int64(len(content))

	temp := filepath.Join(c.Dir, tempName)
	f, err := c.FS.OpenFile(temp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, vfs.FilePerm)
	if err != nil {
		return nil, segment{}, 0, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close())
			_ = c.FS.Remove(temp) // free the disk space; err is the error to report
		}
	}()
	size, err := c.preallocate(f, end, room, makeRoom)
	if err != nil {
		return nil, segment{}, 0, err
	}
	h.allocated = size
	copy(content, h.encode())
	if _, err := f.WriteAt(content, 0); err != nil {
		return nil, segment{}, 0, err
	}
	sync := !c.NoSync
	if simbug.On(simbug.TailUnsynced) && len(payloads) > 0 {
		sync = false
	}
	if sync {
		if err := f.Sync(); err != nil {
			return nil, segment{}, 0, err
		}
	}
	if err := c.FS.Rename(temp, filepath.Join(c.Dir, h.name())); err != nil {
		return nil, segment{}, 0, err
	}
	if err := c.syncDir(); err != nil {
		return nil, segment{}, 0, err
	}
	return f, segment{header: h, name: h.name(), size: size}, end, nil
}

// preallocate reserves disk space for a new segment. The parameter end is the offset at which the
// segment's initial batches end. If the disk cannot hold a full segment, preallocate reserves a
// smaller size, so that the member can keep running or restart.
func (c Config) preallocate(f vfs.File, end, room int64, makeRoom func()) (size int64, err error) {
	size = max(c.SegmentSize, end+room)
	minSize := min(size, end+max(room, c.SegmentSize/minSizeDivisor))
	for {
		err := f.Preallocate(size)
		if !vfs.IsFull(err) || size == minSize && makeRoom == nil {
			return size, err
		}
		if err := f.Truncate(0); err != nil { // release a partial allocation before retrying
			return 0, err
		}
		if makeRoom != nil {
			makeRoom()
			makeRoom = nil
			continue
		}
		size = max(size/2, minSize)
	}
}

// preallocate never shrinks a segment below SegmentSize/minSizeDivisor, because a smaller segment
// would fill up immediately.
const minSizeDivisor = 16

func (c Config) syncDir() error {
	if simbug.On(simbug.SkipDirSync) {
		return nil
	}
	if c.NoSync {
		return nil
	}
	return c.FS.SyncDir(c.Dir)
}

// Create makes a new, empty log that begins after the given position.
func Create(cfg Config, md Metadata, after Position) (*Log, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	if err := vfs.EnsureDir(cfg.FS, cfg.Dir); err != nil {
		return nil, fmt.Errorf("wal: %w", err)
	}
	names, err := cfg.FS.ReadDir(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("wal: %w", err)
	}
	for _, n := range names {
		if _, ok := parseName(n); ok {
			return nil, fmt.Errorf("wal: %w: %s", ErrExist, filepath.Join(cfg.Dir, n))
		}
	}
	l := &Log{cfg: cfg, md: md}
	l.buffered.last, l.written.last = after, after
	if err := l.beginSegment(header{md: md, seq: 1, pos: after}, nil, 0); err != nil {
		return nil, fmt.Errorf("wal: create in %s: %w", cfg.Dir, err)
	}
	return l, nil
}

// beginSegment creates a segment and opens it for appending.
func (l *Log) beginSegment(h header, payloads [][]byte, room int64) error {
	f, seg, end, err := l.cfg.create(h, payloads, room, l.makeRoom)
	if err != nil {
		return err
	}
	l.segs = append(l.segs, seg)
	l.index.begin(seg, end)
	l.file, l.crc = f, crcSeed(seg.salt, seg.seq)
	l.off, l.synced, l.zeroed = end, end, end
	return nil
}

// encodeSegment returns a header and its batches. A restart copies megabytes of them, so it allocates their
// space at once.
func encodeSegment(h header, payloads [][]byte) []byte {
	size := int64(headerSize)
	for _, p := range payloads {
		size += padded(batchHeaderSize + len(p))
	}

	seed := crcSeed(h.salt, h.seq)
	content := append(make([]byte, 0, size), h.encode()...)
	batch := make([]byte, batchHeaderSize)
	for _, p := range payloads {
		batch = append(batch[:batchHeaderSize], p...)
		batch = frameBatch(batch, seed, int64(len(content)), headerSize, kindData)
		content = append(content, batch...)
	}
	return content
}
