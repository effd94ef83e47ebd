package ctlv2

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestRemovingMustersKeysNamesTheUndo(t *testing.T) {
	server := mustertest.Start(t, 1, "--unsafe-no-fsync", "--enable-v2")
	for dir, warns := range map[string]bool{"/muster": true, "/mustard": false} {
		put, err := server.Client().Put(t.Context(), dir+"/v1/key", nil)
		if err != nil {
			t.Fatal(err)
		}
		out, code := run(t, "", "--endpoints", "http://"+strings.TrimPrefix(server.Endpoints()[0], "http://"), "rm", "-r", dir)
		undo := fmt.Sprintf("muster ctl undo /muster/ --to %d --until %d", put.Header.Revision, put.Header.Revision+1)
		if code != 0 || strings.Contains(out, undo) != warns {
			t.Errorf("rm -r %s: got exit code %d and %q", dir, code, out)
		}
	}
}
