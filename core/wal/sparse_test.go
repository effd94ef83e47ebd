package wal

import (
	"bytes"
	"testing"
)

// A reportingFile counts the bytes that are read, and reports a hole.
type reportingFile struct {
	*bytes.Reader
	hole int64
	read int
}

func (f *reportingFile) Written() (int64, bool) { return f.hole, true }

func (f *reportingFile) ReadAt(b []byte, off int64) (int, error) {
	f.read += len(b)
	return f.Reader.ReadAt(b, off)
}

func TestLoadSkipsOnlyRealHoles(t *testing.T) {
	const size, written = 8 << 20, 1 << 20
	content := append(bytes.Repeat([]byte{1}, written), make([]byte, size-written)...)
	for _, hole := range []int64{written, written / 2, 0, size} {
		f := &reportingFile{Reader: bytes.NewReader(content), hole: hole}
		r := recovery{buf: bytes.Repeat([]byte{2}, size)} // from the previous segment
		if err := r.load(f, size); err != nil || !bytes.Equal(r.buf, content) || r.used != written {
			t.Errorf("hole at %d: the content differs: %d bytes are used, error %v", hole, r.used, err)
		}
		if hole == written && f.read > 2*written {
			t.Errorf("%d bytes were read, but only %d were written", f.read, written)
		}
	}
}
