package hostrecord

import (
	"bytes"
	"testing"
)

func FuzzShareDetails(f *testing.F) {
	f.Add([]byte(`{"name":"A.b","meta":{"k":"v"},"checks":[{"id":"c","status":"passing"}],"maintenance":""}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		d := ShareDetails(data)
		if ShareDetails(bytes.Clone(data)) != d {
			t.Fatal("equal inputs are not shared")
		}
		if stored := d.Encode(); len(stored) <= MaxDetails && !bytes.Equal(ShareDetails(stored).Encode(), stored) {
			t.Fatalf("%s does not survive a round trip", stored)
		}
	})
}
