// Package varint reads binary formats that consist of varints and byte strings.
package varint

import "encoding/binary"

// A Reader consumes a buffer. A read that fails returns zero and sets Failed, so a caller can read
// several values and then check once.
type Reader struct {
	Rest   []byte // the bytes that have not been read
	Failed bool
}

// Uint reads an unsigned varint.
func (r *Reader) Uint() uint64 {
	v, n := binary.Uvarint(r.Rest)
	r.advance(n)
	return v
}

// Int reads a signed varint.
func (r *Reader) Int() int64 {
	v, n := binary.Varint(r.Rest)
	r.advance(n)
	return v
}

func (r *Reader) advance(n int) {
	if n <= 0 {
		r.Rest, r.Failed = nil, true
		return
	}
	r.Rest = r.Rest[n:]
}

// Byte reads one byte.
func (r *Reader) Byte() byte {
	if b := r.Bytes(1); b != nil {
		return b[0]
	}
	return 0
}

// Bytes reads n bytes, which share memory with the buffer.
func (r *Reader) Bytes(n uint64) []byte {
	if n > uint64(len(r.Rest)) {
		r.Rest, r.Failed = nil, true
		return nil
	}
	b := r.Rest[:n:n]
	r.Rest = r.Rest[n:]
	return b
}
