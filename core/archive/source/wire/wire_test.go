package wire

import (
	"bytes"
	"reflect"
	"testing"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// Members and runners of different releases exchange these bytes.
func TestEncodingsAreStable(t *testing.T) {
	r := Response{Diverged, 2, 3, 4, historyid.ID{Lineage: 5, History: 6}, true, 8, AppendEntryHeader(nil, 300, 2, 1, 0), []byte("h")}
	const response = "\x08\x03\x10\x02\x18\x03\x20\x04\x28\x05\x30\x06\x38\x01\x40\x08\x4a\x05\xac\x02\x02\x01\x00\x52\x01h"
	if got := r.Encode(); string(got) != response {
		t.Errorf("response: got %q, want %q", got, response)
	}
	if got, err := DecodeResponse([]byte(response + "\x58\x01")); err != nil || !reflect.DeepEqual(got, r) {
		t.Errorf("a response with an unknown field: got %+v, %v", got, err)
	}
	a := archive.Anchor{Index: 7, Digest: archive.Digest([]byte("twelve bytes"))}
	if got, want := EncodeRequest(a), "\x08\x07\x12\x0ctwelve bytes"; string(got) != want {
		t.Errorf("request: got %q, want %q", got, want)
	}
}

func FuzzMessages(f *testing.F) {
	f.Add(EncodeRequest(archive.Anchor{Index: 1}))
	f.Add([]byte("\x12\x01x"))
	f.Add((&Response{Applied: 9, Data: []byte("data")}).Encode())
	f.Add(append(AppendEntryHeader(nil, 1, 2, 0, 4), "data"...))
	f.Fuzz(func(t *testing.T, b []byte) {
		if a, err := DecodeRequest(b); err == nil {
			if again, err := DecodeRequest(EncodeRequest(a)); err != nil || again != a {
				t.Errorf("request %v became %v, %v", a, again, err)
			}
		}
		if r, err := DecodeResponse(b); err == nil {
			if again, err := DecodeResponse(r.Encode()); err != nil || !bytes.Equal(again.Encode(), r.Encode()) {
				t.Errorf("response %v became %v, %v", r, again, err)
			}
		}
		if e, n, err := CutEntry(b); err == nil && n > 0 {
			if _, short, err := CutEntry(b[:n-1]); short != 0 || err != nil || !bytes.HasSuffix(b[:n], e.Data) {
				t.Errorf("entry %v without its last byte has length %d: %v", e, short, err)
			}
		}
	})
}
