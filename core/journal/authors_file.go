package journal

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"math"
	"time"
)

// The table of authors has a file of its own, so that a release that does not know it can still load
// the journal. The notation is that of file.go.
//
//	magic, version (one byte), State
//	the last examined revision, the last missed revision
//	writes    until the checksum, each: Δrevision, Δtime, how, Δmember, user, address
//	CRC-32C of all the above, little-endian
//
// A name is its number in the list of the file's names.
const (
	authorsMagic   = "muster authors\n"
	authorsVersion = 1
)

// SaveAuthors writes the table of authors up to at.Rev. Call it after [Journal.Save], so that the
// table has the pages that were dropped meanwhile.
func (j *Journal) SaveAuthors(w io.Writer, at State) error {
	table := j.authorTable()
	b := appendNumbers(append([]byte(authorsMagic), authorsVersion), at.numbers()...)
	b = appendNumbers(b, min(table.upTo, at.Rev), min(table.missed, at.Rev))

	numbers, prev := map[string]int64{"": 0}, Write{Time: time.Unix(0, 0)}
	for _, e := range table.writes {
		if e.Rev > at.Rev {
			break
		}
		b = appendNumbers(b, e.Rev-prev.Rev, e.Time.UnixNano()-prev.Time.UnixNano())
		b, prev = appendNumbers(b, int64(e.How), int64(e.Member-prev.Member)), e
		for _, name := range [...]string{e.User, e.Address} {
			if n, ok := numbers[name]; ok {
				b = appendNumbers(b, n)
				continue
			}
			n := int64(len(numbers))
			b, numbers[name] = append(appendNumbers(b, n, int64(len(name))), name...), n
		}
	}

	_, err := w.Write(binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli)))
	return err
}

// LoadAuthors replaces the table of authors with data, which SaveAuthors must have written for the
// same state. It returns the errors of [Journal.Load], and then leaves the table unchanged.
func (j *Journal) LoadAuthors(data []byte, at State) error {
	d, err := openFile(data, authorsMagic, authorsVersion, at)
	if err != nil {
		return err
	}

	table, names := authorTable{upTo: d.between(0, at.Rev), missed: d.between(0, at.Rev)}, []string{""}
	readName := func() string {
		n := d.between(0, int64(len(names)))
		if n == int64(len(names)) {
			names = append(names, string(d.Bytes(uint64(d.between(1, math.MaxInt32)))))
		}
		return names[n]
	}
	for w := (Write{Time: time.Unix(0, 0)}); len(d.Rest) > 0 && !d.Failed; {
		w.Rev += d.between(1, at.Rev-w.Rev)
		w.Time = time.Unix(0, w.Time.UnixNano()+d.Int()).UTC()
		w.How = How(d.between(0, math.MaxUint8))
		w.Member += uint64(d.Int())
		w.User, w.Address = readName(), readName()
		table.writes = append(table.writes, w)
	}
	if d.Failed {
		return ErrDamaged
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	j.authors = table
	return nil
}
