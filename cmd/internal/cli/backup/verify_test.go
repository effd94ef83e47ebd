package backup

import (
	"fmt"
	"io/fs"
	"strings"
	"testing"
)

func TestReadOnlyStorageNeedsNoRemedy(t *testing.T) {
	for cause, wantRemedy := range map[error]bool{fs.ErrPermission: false, fs.ErrInvalid: true} {
		var out strings.Builder
		printMarkError(&out, fmt.Errorf("%w; a remedy", cause))
		if got := out.String(); !strings.Contains(got, "not recorded") || strings.Contains(got, "a remedy") != wantRemedy {
			t.Errorf("%v: got %q", cause, got)
		}
	}
}
