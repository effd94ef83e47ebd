package varint

import (
	"bytes"
	"encoding/binary"
	"testing"
)

func TestReaderFailsOnEveryTruncation(t *testing.T) {
	whole := append(binary.AppendVarint(binary.AppendUvarint(nil, 300), -300), 7, 2, 'h', 'i')
	for n := range len(whole) + 1 {
		r := Reader{Rest: whole[:n]}
		u, i, b, s := r.Uint(), r.Int(), r.Byte(), r.Bytes(r.Uint())
		if r.Failed != (n < len(whole)) || len(r.Rest) > 0 {
			t.Errorf("after reading %d of %d bytes, the reader is %+v", n, len(whole), r)
		}
		if !r.Failed && (u != 300 || i != -300 || b != 7 || string(s) != "hi") {
			t.Errorf("read %d, %d, %d and %q", u, i, b, s)
		}
	}
}

func TestReaderRejectsOverflow(t *testing.T) {
	r := Reader{Rest: bytes.Repeat([]byte{0xff}, 11)}
	if v := r.Uint(); v != 0 || !r.Failed {
		t.Errorf("read %d, and the reader is %+v", v, r)
	}
}
