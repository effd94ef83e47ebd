package cachefile

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/musterhq/muster/internal/files/atomicfile"
)

// JournalSuffix is appended to the name of a base file to name its journal.
const JournalSuffix = ".journal"

const (
	// journalMagic begins a journal and states the version of its format. The checksum of the base
	// file follows, and then a CRC of both.
	journalName  = "muster journal "
	journalMagic = journalName + "1\n"
	journalStart = int64(len(journalMagic) + sha256.Size + crc32.Size)
	// frameSize is the size of the header of a record: the record's length, its CRC, and a CRC of
	// those two and the header's offset.
	frameSize = 12
	// maxUnsynced is how many bytes may be appended before the journal is synced. Until then, the
	// operating system combines small appends into one block write.
	maxUnsynced = 1 << 20
	// sectorSize is the smallest unit that a crash can leave unwritten.
	sectorSize = 512
	// minJournal is the size below which a journal has never outgrown its base.
	minJournal = 256 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrJournalChanged means that something else has removed or shortened a journal, so that records
// are missing. The base file must be written again.
var ErrJournalChanged = errors.New("the journal was removed or shortened by another program")

// A Journal is an append-only list of the changes to a base file. It names its base by checksum, so
// a journal that is left over from another base counts as empty. To fold the changes into the base,
// replace the base atomically and call [NewJournal].
//
// A Journal holds no open file. It is not safe for concurrent use.
type Journal struct {
	path     string
	base     [sha256.Size]byte
	size     int64 // the end of the last complete record; 0 until the file has been created
	unsynced int64
}

// NewJournal returns an empty journal for the base file with the given checksum, and removes any
// file at path.
func NewJournal(path string, base [sha256.Size]byte) *Journal {
	_ = os.Remove(path) // if this fails, the first Append replaces the file or reports the problem
	return &Journal{path: path, base: base}
}

// OpenJournal calls fn for each record of the journal at path, in order. The record is valid only
// during the call, and offset is its position in the file. OpenJournal does not modify the file.
//
// A missing file and the journal of another base have no records. A tail that a crash has torn is
// ignored. For any other damage the error matches [ErrUnusable], and the caller must discard the
// records that it has received.
func OpenJournal(path string, base [sha256.Size]byte, fn func(record []byte, offset int64) error) (*Journal, error) {
	j, err := readJournal(path, base, fn)
	if errors.Is(err, ErrUnusable) {
		err = journalError{err}
	}
	return j, err
}

// A journalError means that a journal is unusable, whereas its base may be intact.
type journalError struct{ error }

func (e journalError) Unwrap() error { return e.error }

func readJournal(path string, base [sha256.Size]byte, fn func(record []byte, offset int64) error) (*Journal, error) {
	j := &Journal{path: path, base: base}
	f, size, err := openRegular(path, 3*maxSize)
	if errors.Is(err, fs.ErrNotExist) {
		return j, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r := bufio.NewReaderSize(f, int(min(size, 64<<10)))
	head := make([]byte, min(size, journalStart))
	if _, err := io.ReadFull(r, head); err != nil {
		return nil, err
	}
	switch {
	case size >= journalStart && bytes.HasPrefix(head, []byte(journalName)) && !bytes.HasPrefix(head, []byte(journalMagic)):
		return nil, unusable("its journal is damaged, or was written by another release")
	case size < journalStart || !bytes.Equal(head, journalHead([sha256.Size]byte(head[len(journalMagic):]))):
		return nil, unusable("its journal is damaged, or not a journal")
	case !bytes.Equal(head, journalHead(base)):
		return j, nil
	}
	j.size, j.unsynced = journalStart, maxUnsynced // the previous process may not have synced
	var frame [frameSize]byte
	var record []byte
	for size-j.size >= frameSize {
		if _, err := io.ReadFull(r, frame[:]); err != nil {
			return nil, err
		}
		if !validFrame(frame[:], j.size) {
			return j, checkTail(f, j.size, j.size+frameSize, size)
		}
		n := int64(binary.LittleEndian.Uint32(frame[:]))
		end := j.size + frameSize + n
		if end > size {
			break
		}
		record = slices.Grow(record[:0], int(n))[:n]
		if _, err := io.ReadFull(r, record); err != nil {
			return nil, err
		}
		if crc32.Checksum(record, castagnoli) != binary.LittleEndian.Uint32(frame[4:]) {
			return j, checkTail(f, j.size, end, size)
		}
		if err := fn(record, j.size+frameSize); err != nil {
			return nil, err
		}
		j.size = end
	}
	return j, nil
}

// openRegular opens a regular file of at most limit bytes and returns its size.
func openRegular(path string, limit int64) (*os.File, int64, error) {
	info, err := os.Stat(path) // before opening, which would block on a pipe
	if err != nil {
		return nil, 0, err
	}
	if !info.Mode().IsRegular() || info.Size() > limit {
		return nil, 0, unusable("it is not a cache file")
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	if info, err = f.Stat(); err != nil {
		return nil, 0, errors.Join(err, f.Close())
	}
	return f, info.Size(), nil
}

func journalHead(base [sha256.Size]byte) []byte {
	b := append([]byte(journalMagic), base[:]...)
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// frameSum depends on the offset, so that a journal stored inside a record is not mistaken for
// records.
func frameSum(frame []byte, offset int64) uint32 {
	return crc32.Update(^uint32(offset), castagnoli, frame[:8]) //nolint:gosec // the low bits suffice
}

func validFrame(frame []byte, offset int64) bool {
	return frameSum(frame, offset) == binary.LittleEndian.Uint32(frame[8:])
}

// checkTail returns nil if a crash can explain the invalid bytes between start and end. That is so
// if no record follows them, or if they include an unwritten sector that may not have been synced.
func checkTail(f io.ReaderAt, start, end, size int64) error {
	if size-start <= maxUnsynced {
		tail := make([]byte, size-start)
		if _, err := f.ReadAt(tail, start); err != nil {
			return err
		}
		for at := start; at < end; {
			next := min(size, (at/sectorSize+1)*sectorSize)
			if len(bytes.TrimLeft(tail[at-start:next-start], "\x00")) == 0 {
				return nil
			}
			at = next
		}
	}
	r := bufio.NewReader(io.NewSectionReader(f, end, size-end))
	for at := end; size-at >= frameSize; at++ {
		frame, err := r.Peek(frameSize)
		if err != nil {
			return err
		}
		if validFrame(frame, at) {
			return unusable("its journal is damaged at byte %d", start)
		}
		_, _ = r.Discard(1) // cannot fail after Peek
	}
	return nil
}

// Size returns the size of the journal in bytes.
func (j *Journal) Size() int64 { return j.size }

// Outgrown reports whether it is time to rewrite a base file of the given size. The rewrites then
// add at most half to the bytes that are appended.
func (j *Journal) Outgrown(baseSize int64) bool { return j.size > max(2*baseSize, minJournal) }

// Append adds a record, which is later read entirely or not at all. The record survives the end of
// the process at once, and a power failure once the operating system has written it or
// [Journal.Sync] has returned. After an error other than [ErrJournalChanged], Append may be retried.
func (j *Journal) Append(record []byte) error {
	if len(record) > maxSize {
		return fmt.Errorf("a change of %d bytes is too large for the journal", len(record))
	}
	if j.size == 0 {
		if err := atomicfile.WriteFile(j.path, atomicfile.Options{}, journalHead(j.base)); err != nil {
			return err
		}
		j.size = journalStart
	}
	frame := binary.LittleEndian.AppendUint32(make([]byte, 0, frameSize), uint32(len(record))) //nolint:gosec // checked above
	frame = binary.LittleEndian.AppendUint32(frame, crc32.Checksum(record, castagnoli))
	frame = binary.LittleEndian.AppendUint32(frame, frameSum(frame, j.size))
	n := frameSize + int64(len(record))
	err := j.withFile(func(f *os.File) error {
		if _, err := f.WriteAt(frame, j.size); err != nil {
			return err
		}
		if _, err := f.WriteAt(record, j.size+frameSize); err != nil || j.unsynced+n < maxUnsynced {
			return err
		}
		return f.Sync()
	})
	if err != nil {
		// Free the space of a partial record. If this fails, the next Append tries again.
		_ = j.withFile(func(*os.File) error { return nil })
		return err
	}
	j.size += n
	if j.unsynced += n; j.unsynced >= maxUnsynced {
		j.unsynced = 0
	}
	return nil
}

// Sync makes the appended records durable.
func (j *Journal) Sync() error {
	if j.unsynced == 0 {
		return nil
	}
	err := j.withFile((*os.File).Sync)
	if err == nil {
		j.unsynced = 0
	}
	return err
}

// withFile opens the file, cuts off anything after the last complete record, and calls fn.
func (j *Journal) withFile(fn func(*os.File) error) error {
	f, err := os.OpenFile(j.path, os.O_WRONLY, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return ErrJournalChanged
	}
	if err != nil {
		return err
	}
	info, err := f.Stat()
	switch {
	case err != nil:
	case info.Size() < j.size:
		err = ErrJournalChanged
	case info.Size() > j.size:
		// Sync, so that a crash cannot bring the discarded records back behind new ones.
		err = cmp.Or(f.Truncate(j.size), f.Sync())
	}
	if err == nil {
		err = fn(f)
	}
	return errors.Join(err, f.Close())
}
