// Package wire, which may change in any release, encodes the log entries in the data of a
// musterpb.Backup/Log stream, which members send and package source receives. The service's schema
// defines the format.
package wire

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// MaxEntryHeader is the most that AppendEntryHeader appends.
const MaxEntryHeader = 4 * binary.MaxVarintLen64

// AppendEntryHeader appends what precedes the data of an entry in a Log stream: its index, term,
// type and size, each as a uvarint.
func AppendEntryHeader(b []byte, index, term uint64, typ uint8, size int64) []byte {
	for _, v := range [...]uint64{index, term, uint64(typ), uint64(size)} {
		b = binary.AppendUvarint(b, v)
	}
	return b
}

// CutEntry decodes the entry at the start of b, and returns it and its length in b. The length is 0
// if b does not hold the whole entry yet. The entry's data aliases b.
func CutEntry(b []byte) (e archive.Entry, n int, err error) {
	var v [4]uint64
	for i := range v {
		var k int
		if v[i], k = binary.Uvarint(b[n:]); k == 0 {
			return e, 0, nil
		} else if k < 0 {
			return e, 0, fmt.Errorf("%w: a number in an entry's header overflows", pbwire.ErrMalformed)
		}
		n += k
	}
	if v[2] > math.MaxUint8 || v[3] > math.MaxUint32 {
		return e, 0, fmt.Errorf("%w: an entry has type %d and size %d", pbwire.ErrMalformed, v[2], v[3])
	}
	if v[3] > uint64(len(b)-n) {
		return e, 0, nil
	}
	e = archive.Entry{Index: v[0], Term: v[1], Type: uint8(v[2])}
	end := n + int(v[3])
	if end > n {
		e.Data = b[n:end:end]
	}
	return e, end, nil
}
