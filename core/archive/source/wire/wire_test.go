package wire

import (
	"bytes"
	"testing"
)

// Members and runners of different releases exchange these bytes.
func TestEncodingsAreStable(t *testing.T) {
	if got, want := AppendEntryHeader(nil, 300, 2, 1, 0), "\xac\x02\x02\x01\x00"; string(got) != want {
		t.Errorf("entry header: got %q, want %q", got, want)
	}
}

func FuzzMessages(f *testing.F) {
	f.Add(append(AppendEntryHeader(nil, 1, 2, 0, 4), "data"...))
	f.Fuzz(func(t *testing.T, b []byte) {
		if e, n, err := CutEntry(b); err == nil && n > 0 {
			if _, short, err := CutEntry(b[:n-1]); short != 0 || err != nil || !bytes.HasSuffix(b[:n], e.Data) {
				t.Errorf("entry %v without its last byte has length %d: %v", e, short, err)
			}
		}
	})
}
