package checkpoint_test

import (
	"encoding/binary"
	"errors"
	"testing"

	"github.com/musterhq/muster/core/checkpoint"
)

func TestRevisionKeysMatchEtcd(t *testing.T) {
	for _, tt := range []struct {
		main, sub int64
		tombstone bool
		want      string
	}{
		{1, 0, false, "\x00\x00\x00\x00\x00\x00\x00\x01_\x00\x00\x00\x00\x00\x00\x00\x00"},
		{0x0102030405060708, 3, true, "\x01\x02\x03\x04\x05\x06\x07\x08_\x00\x00\x00\x00\x00\x00\x00\x03t"},
	} {
		got := appendRevisionKey(nil, tt.main, tt.sub, tt.tombstone)
		if string(got) != tt.want {
			t.Errorf("%d,%d: got %q, want %q", tt.main, tt.sub, got, tt.want)
		}
		main, sub, tombstone, err := checkpoint.ParseRevisionKey(got)
		if err != nil || main != tt.main || sub != tt.sub || tombstone != tt.tombstone {
			t.Errorf("parsed: got %d, %d, %v, %v", main, sub, tombstone, err)
		}
	}
	for _, bad := range []string{
		"", "short", "\xff\x00\x00\x00\x00\x00\x00\x01_\x00\x00\x00\x00\x00\x00\x00\x00",
		"\x00\x00\x00\x00\x00\x00\x00\x01-\x00\x00\x00\x00\x00\x00\x00\x00", "\x00\x00\x00\x00\x00\x00\x00\x01_\x00\x00\x00\x00\x00\x00\x00\x00x",
	} {
		if _, _, _, err := checkpoint.ParseRevisionKey([]byte(bad)); !errors.Is(err, checkpoint.ErrSchema) {
			t.Errorf("%q: got %v, want ErrSchema", bad, err)
		}
	}
}

// appendRevisionKey is the inverse of ParseRevisionKey.
func appendRevisionKey(b []byte, main, sub int64, tombstone bool) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(main))
	b = append(b, '_')
	b = binary.BigEndian.AppendUint64(b, uint64(sub))
	if tombstone {
		b = append(b, 't')
	}
	return b
}
