package answer

import (
	"encoding/binary"

	"github.com/miekg/dns"
)

// HeaderSize is the length of a message's header.
const HeaderSize = 12

// Packed describes a message written by [Answer.Pack].
type Packed struct {
	// Len is the length of the message. Question is the offset at which its question section ends.
	Len, Question int
	// Answers, Authority and Additional are the record counts, as written in the header.
	Answers, Authority, Additional uint16
	// Truncated reports whether a selected answer record was omitted because it did not fit.
	Truncated bool
	// Serial is the offset of the SOA serial in the authority section, or 0 if there is none.
	Serial int
}

// Pack writes the answer to buf as a message of at most limit bytes. pick lists the indices in
// a.Records to include, in order. Pack sets only the counts, the response code and the QR, AA and
// TC bits in the header; the caller sets the rest. Owner names are compression pointers to the
// question's name, so changing the letter case of that name changes them too. Pack writes no OPT
// record, so the caller must leave room for one.
//
// buf must hold at least limit bytes, and limit must be large enough for the header and the
// question.
func (a *Answer) Pack(buf []byte, q Question, pick []int32, limit int) (Packed, error) {
	buf = buf[:limit]
	clear(buf[:HeaderSize])
	names := make(map[string]int)
	off, err := dns.PackDomainName(q.Name, buf, HeaderSize, names, true)
	if err != nil {
		return Packed{}, err
	}
	if off+4 > limit {
		return Packed{}, dns.ErrBuf
	}
	binary.BigEndian.PutUint16(buf[off:], q.Type)
	binary.BigEndian.PutUint16(buf[off+2:], dns.ClassINET)
	off += 4
	p := Packed{Question: off}

	put := func(rr dns.RR) bool {
		n, err := dns.PackRR(rr, buf, off, names, true)
		if err != nil {
			// The buffer is full. The compression map may now point past the end, so no further
			// record may be written.
			return false
		}
		off = n
		return true
	}
	p.Truncated = func() bool {
		for _, rr := range a.Chain {
			if !put(rr) {
				return true
			}
			p.Answers++
		}
		for _, i := range pick {
			if !put(a.Records[i]) {
				return true
			}
			p.Answers++
		}
		for _, rr := range a.Authority {
			if !put(rr) {
				return true
			}
			p.Authority++
			// the SOA ends with five 32-bit numbers, of which the serial is the first
			p.Serial = off - 20
		}
		return false
	}()
	if !p.Truncated && a.Glue != nil {
		seen := make(map[string]bool)
		end := off
	glue:
		for _, i := range pick {
			if len(a.Glue[i]) == 0 || seen[a.Glue[i][0].Header().Name] {
				continue
			}
			seen[a.Glue[i][0].Header().Name] = true
			for _, rr := range a.Glue[i] {
				if !put(rr) {
					// The buffer is full. Discard this partly written set of glue records, and
					// write no more.
					break glue
				}
			}
			end = off
			p.Additional += uint16(len(a.Glue[i]))
		}
		off = end
	}
	p.Len = off
	buf[2] = 0x84 // set the QR and AA bits
	if p.Truncated {
		buf[2] |= 0x02
	}
	buf[3] = byte(a.Rcode)
	binary.BigEndian.PutUint16(buf[4:], 1)
	binary.BigEndian.PutUint16(buf[6:], p.Answers)
	binary.BigEndian.PutUint16(buf[8:], p.Authority)
	binary.BigEndian.PutUint16(buf[10:], p.Additional)
	return p, nil
}
