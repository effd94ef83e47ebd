package textfile

import (
	"encoding/pem"
	"testing"
)

func TestAnIndentedPEMBlockIsFound(t *testing.T) {
	b := PEM([]byte("\ufeff\r\n  -----BEGIN X----- \r\n  aGk= \r\n  -----END X----- \r\n"))
	if block, _ := pem.Decode(b); block == nil || string(block.Bytes) != "hi" {
		t.Errorf("got %v", block)
	}
}
