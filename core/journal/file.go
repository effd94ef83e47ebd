package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/varint"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// A saved journal has the following parts. Numbers are signed varints, and those marked with Δ are
// the difference from the previous value of the same field.
//
//	magic, version (one byte)
//	State     lineage, history, index, term, revision, time, hash
//	index     origin, count, then for each span: Δfirst, last-first, Δstart, end-start
//	absences  count, then for each: member, from, to
//	writes    until the checksum, each: Δrevision, Δtime, how, Δmember, Δcommand, user, address
//	CRC-32C of all the above, little-endian
//
// A name is its number in the list of the page's names, where 0 is the empty name. The next unused
// number is followed by the length and the bytes of a new name.
const (
	magic   = "muster journal\n"
	version = 1
)

// Errors returned by [Journal.Load].
var (
	ErrDamaged    = errors.New("the file is damaged")
	ErrVersion    = errors.New("the file was written by a later release")
	ErrOtherState = errors.New("the file belongs to other data")
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A State identifies the replicated state that a saved journal leads up to. The history ID alone
// would not do: a copy of a data directory keeps it, and then assigns the same revisions to other
// writes.
type State struct {
	History      historyid.ID
	Index, Term  uint64
	Rev, MaxTime int64
	Hash         uint64
}

func (s State) numbers() []int64 {
	return []int64{int64(s.History.Lineage), int64(s.History.History), int64(s.Index), int64(s.Term), s.Rev, s.MaxTime, int64(s.Hash)}
}

func appendNumbers(b []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		b = binary.AppendVarint(b, n)
	}
	return b
}

// Save writes what the journal knows about the revisions up to at.Rev. It holds the lock only to
// copy one page at a time, so later revisions can be recorded meanwhile.
func (j *Journal) Save(w io.Writer, at State) error {
	origin, spans, firsts := j.outline(at.Rev)
	b := appendNumbers(append([]byte(magic), version), at.numbers()...)
	b = appendNumbers(b, origin, int64(len(spans)))
	var prev span
	for _, s := range spans {
		b, prev = appendNumbers(b, s.first-prev.first, s.last-s.first, s.start-prev.start, s.end-s.start), s
	}
	absences := j.Absences()
	b = appendNumbers(b, int64(len(absences)))
	for _, a := range absences {
		b = appendNumbers(b, int64(a.Member), a.From.UnixNano(), a.To.UnixNano())
	}
	var sum uint32
	var enc writeEncoder
	copied := new(page)
	for _, first := range firsts {
		sum = crc32.Update(sum, castagnoli, b)
		if _, err := w.Write(b); err != nil {
			return err
		}
		b = b[:0]
		if j.copyPage(copied, first) {
			b = enc.appendPage(b, copied, at.Rev)
		}
	}
	_, err := w.Write(binary.LittleEndian.AppendUint32(b, crc32.Update(sum, castagnoli, b)))
	return err
}

// outline returns the time index up to rev, and the first revision of each page in rising order.
func (j *Journal) outline(rev int64) (origin int64, spans []span, firsts []int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	n := len(j.spans)
	for n > 0 && (j.spans[n-1].first > rev || j.spans[n-1].last > rev && j.timeLocked(rev) == 0) {
		n--
	}
	if spans = slices.Clone(j.spans[:n]); n > 0 && spans[n-1].last > rev {
		spans[n-1].last, spans[n-1].end = rev, j.timeLocked(rev)
	}
	for _, p := range j.pages {
		if p != nil {
			firsts = append(firsts, p.first)
		}
	}
	slices.Sort(firsts)
	return j.origin, spans, firsts
}

// copyPage copies a page to dst, unless it has been recycled.
func (j *Journal) copyPage(dst *page, first int64) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	p := j.pageLocked(first)
	if p != nil {
		dst.first, dst.entries, dst.names = p.first, p.entries, append(dst.names[:0], p.names...)
	}
	return p != nil
}

// A writeEncoder holds the previous write, from which the next one is encoded as a difference.
type writeEncoder struct {
	rev  int64
	prev entry
}

func (enc *writeEncoder) appendPage(b []byte, p *page, last int64) []byte {
	numbers, used := make([]int64, len(p.names)), int64(0)
	for i, e := range p.entries[:] {
		rev := p.first + int64(i)
		if e.time == 0 || rev > last {
			continue
		}
		b = appendNumbers(b, rev-enc.rev, e.time-enc.prev.time, int64(e.how), int64(e.member-enc.prev.member), int64(e.command-enc.prev.command))
		enc.rev, enc.prev = rev, e
		for _, n := range [...]uint16{e.user, e.address} {
			if name := p.names[n]; name != "" && numbers[n] == 0 {
				used++
				numbers[n] = used
				b = append(appendNumbers(b, used, int64(len(name))), name...)
			} else {
				b = appendNumbers(b, numbers[n])
			}
		}
	}
	return b
}

// Load replaces all but the table of authors with data, which Save must have written for the same
// state. After an error the journal is unchanged.
func (j *Journal) Load(data []byte, at State) error {
	d, err := openFile(data, magic, version, at)
	if err != nil {
		return err
	}
	var loaded Journal
	d.readIndex(&loaded, at.Rev)
	for range d.between(0, maxAbsences) {
		loaded.absences = append(loaded.absences, Absence{uint64(d.Int()), time.Unix(0, d.Int()), time.Unix(0, d.Int())})
	}
	d.readWrites(&loaded, at.Rev)
	if d.Failed {
		return ErrDamaged
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.pages, j.absences, j.spans, j.origin = loaded.pages, loaded.absences, loaded.spans, loaded.origin
	return nil
}

// openFile checks a file's format, checksum and state, and returns a decoder for the rest.
func openFile(data []byte, magic string, version byte, at State) (*decoder, error) {
	end := len(data) - crc32.Size
	switch {
	case end <= len(magic) || !bytes.HasPrefix(data, []byte(magic)):
		return nil, ErrDamaged
	case data[len(magic)] > version:
		return nil, fmt.Errorf("%w (format version %d)", ErrVersion, data[len(magic)])
	case data[len(magic)] != version || crc32.Checksum(data[:end], castagnoli) != binary.LittleEndian.Uint32(data[end:]):
		return nil, ErrDamaged
	}
	d := &decoder{varint.Reader{Rest: data[len(magic)+1 : end]}}
	for _, want := range at.numbers() {
		if d.Int() != want {
			return nil, ErrOtherState
		}
	}
	return d, nil
}

// A decoder reads the numbers of a saved journal, and remembers whether any was invalid.
type decoder struct{ varint.Reader }

// between reads a number that must be from least to most. Otherwise it returns least.
func (d *decoder) between(least, most int64) int64 {
	n := d.Int()
	if n < least || n > most {
		d.Failed = true
		return least
	}
	return n
}

func (d *decoder) readIndex(j *Journal, last int64) {
	j.origin = d.between(0, last)
	var s span
	for n := d.between(0, maxSpans); n > 0 && !d.Failed; n-- {
		s.first += d.between(s.last-s.first+1, last-s.first)
		s.last = s.first + d.between(0, last-s.first)
		s.start += d.Int()
		s.end = s.start + d.between(0, math.MaxInt64)
		j.addSpanLocked(s)
	}
}

func (d *decoder) readWrites(j *Journal, last int64) {
	var p *page
	var rev int64
	var e entry
	for len(d.Rest) > 0 && !d.Failed {
		if rev += d.between(1, last-rev); p == nil || rev-p.first >= pageSize {
			p = j.recyclePageLocked(rev)
		}
		e.time += d.Int()
		e.how = How(d.between(0, math.MaxUint8))
		e.member += uint64(d.Int())
		e.command += uint64(d.Int())
		e.user, e.address = d.name(p), d.name(p)
		p.entries[rev-p.first] = e
	}
}

func (d *decoder) name(p *page) uint16 {
	if n := d.between(0, int64(len(p.names))); n < int64(len(p.names)) {
		return uint16(n)
	}
	name := d.Bytes(uint64(d.between(1, math.MaxInt32)))
	if d.Failed {
		return 0
	}
	return p.add(string(name))
}
