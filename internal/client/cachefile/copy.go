package cachefile

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/sdk"
)

// maxRuns limits the number of journal records with changes, and thus the memory for a merge.
const maxRuns = 1 << 14

// ErrChanged means that something else has removed or replaced the files of a [Copy].
var ErrChanged = errors.New("the file was removed or replaced by another program")

// A Copy is the keys of a prefix on disk. It holds neither the keys nor an open file. It is not safe
// for concurrent use.
type Copy struct {
	path     string
	head     Head // includes the journal's revision and time
	sum      [sha256.Size]byte
	baseSize int64
	baseTime time.Time // the time in the head of the base
	modified time.Time // the modification time of the base when Append last verified it
	journal  *Journal
	runs     int // the number of journal records with changes
}

// Open verifies the checksums of the copy at path. It does not modify the files.
func Open(path string) (*Copy, error) {
	b, err := openBase(path)
	if err != nil {
		return nil, err
	}
	defer b.file.Close()
	c := &Copy{path: path, head: b.head, baseSize: b.size, baseTime: b.head.Time}
	if c.sum, _, err = b.verify(); err != nil {
		return nil, err
	}
	c.journal, err = OpenJournal(path+JournalSuffix, c.sum, func(record []byte, _ int64) error {
		if len(record) < batchHead {
			return errBadChange
		}
		c.head.Revision = int64(binary.LittleEndian.Uint64(record))                     //nolint:gosec // written from an int64
		c.head.Time = time.Unix(0, int64(binary.LittleEndian.Uint64(record[8:]))).UTC() //nolint:gosec // likewise
		if len(record) > batchHead {
			c.runs++
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return c, nil
}

// Base returns the size of the base file and the time at which its keys were current.
func (c *Copy) Base() (size int64, at time.Time) { return c.baseSize, c.baseTime }

// checkBase verifies the base file if it has been written to since the last call.
func (c *Copy) checkBase() error {
	info, err := os.Stat(c.path)
	if errors.Is(err, os.ErrNotExist) || err == nil && info.Size() != c.baseSize {
		return ErrChanged
	}
	if err != nil || info.ModTime().Equal(c.modified) {
		return err
	}
	b, err := openBase(c.path)
	if err != nil {
		return err
	}
	defer b.file.Close()
	sum, _, err := b.verify()
	if err != nil {
		return err
	}
	if sum != c.sum {
		return ErrChanged
	}
	c.modified = info.ModTime()
	return nil
}

// Head describes the copy at its latest revision. Only the field Keys refers to the base alone.
func (c *Copy) Head() Head { return c.head }

// Size returns the size of the base and the journal together.
func (c *Copy) Size() int64 { return c.baseSize + c.journal.Size() }

// Outgrown reports whether it is time to call [Copy.Merge].
func (c *Copy) Outgrown() bool { return c.journal.Outgrown(c.baseSize) || c.runs >= maxRuns }

// batchHead is the size of the revision and the time that begin a journal record.
const batchHead = 16

// Append records the changes that lead to revision rev, which was current at the given time. The
// changes must be sorted by key, with one change for each key. See [Journal.Append] for durability.
// Unless the error is [ErrChanged] or [ErrUnusable], Append may be retried.
func (c *Copy) Append(rev int64, at time.Time, changes []sdk.Event) error {
	if err := c.checkBase(); err != nil {
		return err
	}
	record := binary.LittleEndian.AppendUint64(nil, uint64(rev))             //nolint:gosec // read back as an int64
	record = binary.LittleEndian.AppendUint64(record, uint64(at.UnixNano())) //nolint:gosec // likewise
	var body []byte
	for _, ev := range changes {
		body = body[:0]
		if ev.Type != sdk.Delete {
			// The first byte distinguishes a key whose fields are all zero from a deletion.
			body = appendFields(append(body, 0), ev.KV)
		}
		record = binary.AppendUvarint(record, uint64(len(ev.KV.Key)))
		record = binary.AppendUvarint(record, uint64(len(body)))
		record = append(append(record, ev.KV.Key...), body...)
	}
	err := c.journal.Append(record)
	if errors.Is(err, ErrJournalChanged) {
		return ErrChanged
	}
	if err != nil {
		return err
	}
	c.head.Revision, c.head.Time = rev, at.Round(0).UTC()
	if len(changes) > 0 {
		c.runs++
	}
	return nil
}

// Sync makes the appended changes durable.
func (c *Copy) Sync() error { return c.journal.Sync() }

// Merge folds the journal into the base. If it fails, the files still hold the same keys.
func (c *Copy) Merge() error {
	merged, err := Create(c.path, c.head.Prefix, func(add func(sdk.KV) error) (Head, error) {
		return c.head, c.Scan(nil, add)
	})
	if err == nil {
		*c = *merged
	}
	return err
}

// IsFull reports whether err means that the disk has no room.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// DropJournal removes the journal of the base file at path if that leaves room for a new base of the
// given size. It reports whether it did. The old base remains valid, with its own revision and time.
func DropJournal(path string, size int64) bool {
	info, err := os.Stat(path + JournalSuffix)
	if err != nil || size > info.Size() && Probe(path, size-info.Size()) != nil {
		return false
	}
	return os.Remove(path+JournalSuffix) == nil
}

// Probe checks that a base file of the given size could be written at path.
func Probe(path string, size int64) error {
	errDone := errors.New("done")
	err := atomicfile.Write(path, atomicfile.Options{BeforeRename: func() error { return errDone }}, func(w io.Writer) error {
		block := make([]byte, 32<<10)
		for ; size >= 0; size -= int64(len(block)) {
			if _, err := w.Write(block); err != nil {
				return err
			}
		}
		return nil
	})
	if errors.Is(err, errDone) {
		return nil
	}
	return err
}
