package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/musterhq/muster/internal/base/varint"
)

const (
	// Version is the version of the archive's layout and of the segment encoding.
	Version = 1

	// MaxSegmentSize bounds an encoded segment before compression. It is far above the size at
	// which a runner closes a segment, because the last entry may be large.
	MaxSegmentSize = 512 << 20
	// MaxSegmentEntries bounds the number of entries in a segment.
	MaxSegmentEntries = 1 << 22

	segmentMagic = "muster-log\n"
	minEntrySize = 3 // term, type and length
)

var (
	// ErrDamaged means that an object's content is invalid, or is not what its name says.
	ErrDamaged = errors.New("the object is damaged")
	// ErrVersion means that a later release wrote the archive or one of its objects.
	ErrVersion = errors.New("unknown format version")
	// ErrConflict means that two segments hold different entries at one index.
	ErrConflict = errors.New("overlapping segments differ")
)

// EncodeSegment encodes consecutive entries, the last of which must not be empty.
func EncodeSegment(entries []Entry) ([]byte, error) {
	if err := checkEntries(entries); err != nil {
		return nil, fmt.Errorf("cannot encode a segment: %w", err)
	}
	size := len(segmentMagic) + 3*binary.MaxVarintLen64
	for _, e := range entries {
		size += len(e.Data) + 8
	}
	b := append(make([]byte, 0, size), segmentMagic...)
	b = binary.AppendUvarint(b, Version)
	b = binary.AppendUvarint(b, entries[0].Index)
	b = binary.AppendUvarint(b, uint64(len(entries)))
	for _, e := range entries {
		b = binary.AppendUvarint(b, e.Term)
		b = append(b, e.Type)
		b = binary.AppendUvarint(b, uint64(len(e.Data)))
		b = append(b, e.Data...)
	}
	check := entries[len(entries)-1].Check
	b = append(binary.AppendUvarint(b, uint64(len(check))), check...)
	if len(b) > MaxSegmentSize {
		return nil, fmt.Errorf("cannot encode a segment: it has %d bytes, and the limit is %d", len(b), MaxSegmentSize)
	}
	return b, nil
}

func checkEntries(entries []Entry) error {
	if len(entries) == 0 || len(entries) > MaxSegmentEntries {
		return fmt.Errorf("it has %d entries", len(entries))
	}
	for i, e := range entries {
		if e.Index == 0 || e.Index > maxIndex {
			return fmt.Errorf("index %d is out of range", e.Index)
		}
		if i > 0 && e.Index != entries[i-1].Index+1 {
			return fmt.Errorf("entry %d follows entry %d", e.Index, entries[i-1].Index)
		}
	}
	if len(entries[len(entries)-1].Data) == 0 {
		return errors.New("its last entry is empty")
	}
	return nil
}

// DecodeSegment decodes the result of [EncodeSegment]. The entries share memory with b. It
// allocates in proportion to len(b), whatever b claims. Errors wrap [ErrDamaged] or [ErrVersion].
func DecodeSegment(b []byte) ([]Entry, error) {
	rest, ok := bytes.CutPrefix(b, []byte(segmentMagic))
	if !ok || len(b) > MaxSegmentSize {
		return nil, fmt.Errorf("%w: it is not a segment", ErrDamaged)
	}
	d := varint.Reader{Rest: rest}
	if version := d.Uint(); !d.Failed && version != Version {
		return nil, fmt.Errorf("%w %d: use a later release of muster", ErrVersion, version)
	}
	first, count := d.Uint(), d.Uint()
	if d.Failed || count > uint64(min(len(d.Rest)/minEntrySize, MaxSegmentEntries)) {
		return nil, fmt.Errorf("%w: its header is invalid", ErrDamaged)
	}
	entries := make([]Entry, count)
	for i := range entries {
		index, term, kind := first+uint64(i), d.Uint(), d.Byte()
		data := readBytes(&d)
		if d.Failed {
			return nil, fmt.Errorf("%w: entry %d is incomplete", ErrDamaged, index)
		}
		entries[i] = Entry{Index: index, Term: term, Type: kind, Data: data}
	}
	check := readBytes(&d)
	if d.Failed || len(d.Rest) > 0 {
		return nil, fmt.Errorf("%w: what follows its last entry is invalid", ErrDamaged)
	}
	if err := checkEntries(entries); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	entries[count-1].Check = check
	return entries, nil
}

// readBytes reads a length and that many bytes. It returns nil if the length is zero.
func readBytes(d *varint.Reader) []byte {
	if n := d.Uint(); n > 0 {
		return d.Bytes(n)
	}
	return nil
}

// Check returns an error that wraps [ErrDamaged] unless entries are those that s names.
func (s Segment) Check(entries []Entry) error {
	if len(entries) == 0 || entries[0].Index != s.First || entries[len(entries)-1].Anchor() != s.Anchor() {
		return fmt.Errorf("%w: its entries are not those that its name describes", ErrDamaged)
	}
	return nil
}

// A Conflict names two segments that agree before Index and differ there. It wraps [ErrConflict].
type Conflict struct {
	Index uint64
	A, B  string
}

func (c Conflict) Error() string {
	return fmt.Sprintf("%v at entry %d: %s and %s; two clusters may have written to one timeline", ErrConflict, c.Index, c.A, c.B)
}

func (Conflict) Unwrap() error { return ErrConflict }

// A Joiner turns segments that may overlap into one sequence of entries. Give it the segments in
// the order of [Plan.Segments].
type Joiner struct {
	next uint64 // the index of the first entry that was not returned yet
	// recent holds the entries from the start of the latest segment on, because later segments can
	// overlap only those. It is never longer than one segment.
	recent []Entry
	source string // the segment that holds the last of recent
}

// NewJoiner returns a Joiner for the entries that follow the given index.
func NewJoiner(after uint64) *Joiner { return &Joiner{next: after + 1} }

// Add returns those entries of s that are new. It fails with [ErrConflict] if the others differ
// from an earlier segment's, and with [ErrMissing] if entries are absent before s. The caller must
// not modify the entries.
func (j *Joiner) Add(s Segment, entries []Entry) ([]Entry, error) {
	if err := s.Check(entries); err != nil {
		return nil, fmt.Errorf("%s: %w", s.Name(), err)
	}
	if s.First > j.next {
		return nil, Missing{Timeline: s.Timeline, First: j.next, Last: s.First - 1}
	}
	if len(j.recent) > 0 && s.First < j.recent[0].Index {
		return nil, fmt.Errorf("%s was read out of order", s.Name())
	}
	for len(j.recent) > 0 && j.recent[0].Index < s.First {
		j.recent = j.recent[1:]
	}
	for i := range min(len(j.recent), len(entries)) {
		if a, b := j.recent[i], entries[i]; a.Term != b.Term || a.Type != b.Type || !bytes.Equal(a.Data, b.Data) {
			return nil, Conflict{a.Index, j.source, s.Name()}
		}
	}
	if len(entries) > len(j.recent) {
		j.recent, j.source = entries, s.Name()
	}
	if s.Last < j.next {
		return nil, nil
	}
	entries = entries[j.next-s.First:]
	j.next = s.Last + 1
	return entries, nil
}
