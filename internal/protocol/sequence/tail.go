package sequence

import (
	"fmt"
	"strconv"
)

// MaxNumber bounds every number in a Tail, so that sums and differences cannot overflow.
const MaxNumber = 1 << 61

// A Tail describes the end of a sequence. It is stored as JSON:
//
//	{"seq":12,"bytes":480,"cut":3,"marks":[{"seq":3,"bytes":80}]}
//
// The codec does not use encoding/json, because what that accepts may change with Go's version, and
// all members must agree.
type Tail struct {
	// Seq is the number of the last value.
	Seq int64
	// Bytes is the total size of all values ever appended.
	Bytes int64
	// Cut is the first number that trimming has not passed.
	Cut int64
	// Marks bound the size of the stored values, so that few writers have to measure it. They are
	// in the order of their numbers.
	Marks []Mark
}

// A Mark says that the stored values from number Seq onward have a total size of at most
// Tail.Bytes - Bytes.
type Mark struct{ Seq, Bytes int64 }

// AppendTo appends the stored form of t to b.
func (t Tail) AppendTo(b []byte) []byte {
	b = Mark{t.Seq, t.Bytes}.appendFields(b)
	b = strconv.AppendInt(append(b, `,"cut":`...), t.Cut, 10)
	if len(t.Marks) == 0 {
		return append(b, '}')
	}
	b = append(b, `,"marks":[`...)
	for i, m := range t.Marks {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(m.appendFields(b), '}')
	}
	return append(b, "]}"...)
}

func (m Mark) appendFields(b []byte) []byte {
	b = strconv.AppendInt(append(b, `{"seq":`...), m.Seq, 10)
	return strconv.AppendInt(append(b, `,"bytes":`...), m.Bytes, 10)
}

// ParseTail decodes a tail. Fields may be missing or in any order. Any other field, or a number
// out of range, is an ErrUnrelated.
func ParseTail(b []byte) (Tail, error) {
	var t Tail
	err := t.Parse(b)
	return t, err
}

// Parse is like ParseTail, but reuses the memory of t's marks.
func (t *Tail) Parse(b []byte) error {
	*t = Tail{Marks: t.Marks[:0]}
	s := scanner{rest: b}
	for more := s.open('{', '}'); more; more = s.next('}') {
		switch string(s.name()) {
		case "seq":
			t.Seq = s.number()
		case "bytes":
			t.Bytes = s.number()
		case "cut":
			t.Cut = s.number()
		case "marks":
			t.Marks = t.Marks[:0]
			for more := s.open('[', ']'); more; more = s.next(']') {
				t.Marks = append(t.Marks, s.mark())
			}
		default:
			s.failed = true
		}
	}
	s.skipSpace()
	if s.failed || len(s.rest) > 0 || t.Seq < 0 || t.Bytes < 0 || t.Cut < 0 || t.Cut > t.Seq+1 {
		*t = Tail{}
		return fmt.Errorf("%w: the tail holds %.100q", ErrUnrelated, b)
	}
	return nil
}

// A scanner reads the part of JSON that a tail uses. After a failure, all loops end.
type scanner struct {
	rest   []byte
	failed bool
}

func (s *scanner) skipSpace() {
	for len(s.rest) > 0 && (s.rest[0] == ' ' || s.rest[0] == '\t' || s.rest[0] == '\n' || s.rest[0] == '\r') {
		s.rest = s.rest[1:]
	}
}

// accept consumes c if it is the next token.
func (s *scanner) accept(c byte) bool {
	s.skipSpace()
	if len(s.rest) == 0 || s.rest[0] != c {
		return false
	}
	s.rest = s.rest[1:]
	return true
}

func (s *scanner) expect(c byte) bool {
	s.failed = s.failed || !s.accept(c)
	return !s.failed
}

// open begins an object or array, and reports whether it has an element.
func (s *scanner) open(begin, end byte) bool { return s.expect(begin) && !s.accept(end) }

// next reports whether an object or array has another element.
func (s *scanner) next(end byte) bool { return !s.accept(end) && s.expect(',') }

// name returns the name of a field, and consumes the colon after it.
func (s *scanner) name() []byte {
	s.expect('"')
	n := 0
	for n < len(s.rest) && s.rest[n] != '"' {
		n++
	}
	name := s.rest[:n]
	s.rest = s.rest[n:]
	s.expect('"')
	s.expect(':')
	return name
}

func (s *scanner) number() int64 {
	sign := int64(1)
	if s.accept('-') {
		sign = -1
	}
	var value uint64
	n := 0
	for ; n < len(s.rest) && '0' <= s.rest[n] && s.rest[n] <= '9'; n++ {
		value = value*10 + uint64(s.rest[n]-'0')
	}
	const maxDigits = 19 // more could overflow
	if n == 0 || n > maxDigits || n > 1 && s.rest[0] == '0' || value > MaxNumber {
		s.failed = true
	}
	s.rest = s.rest[n:]
	return sign * int64(value)
}

func (s *scanner) mark() (m Mark) {
	for more := s.open('{', '}'); more; more = s.next('}') {
		switch string(s.name()) {
		case "seq":
			m.Seq = s.number()
		case "bytes":
			m.Bytes = s.number()
		default:
			s.failed = true
		}
	}
	return m
}
