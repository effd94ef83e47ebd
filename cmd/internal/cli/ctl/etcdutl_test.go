package ctl

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestSnapshotHashMatchesMember(t *testing.T) {
	slot.Parallel(t)
	endpoint := mustertest.Start(t, 1).Endpoints()[0]
	file := filepath.Join(t.TempDir(), "saved.db")
	run := func(args ...string) string {
		t.Helper()
		var out, errOut bytes.Buffer
		if code := execute(t.Context(), append([]string{"--endpoints", endpoint}, args...), strings.NewReader(""), &out, &errOut); code != 0 {
			t.Fatalf("%v exits with %d: %s", args, code, &errOut)
		}
		return out.String()
	}
	run("put", "a", "1")
	run("put", "a", "2")
	run("del", "a")
	run("put", "b", "1")
	run("compaction", "3")
	run("snapshot", "save", file)
	for _, rev := range []string{"0", "4"} {
		// The output of "endpoint hashkv" begins with the endpoint and ends with the revision.
		member := strings.Split(strings.TrimSpace(run("endpoint", "hashkv", "--rev", rev)), ", ")
		var out bytes.Buffer
		cmd := Etcdutl()
		cmd.SetOut(&out)
		cmd.SetArgs([]string{"hashkv", file, "--rev", rev})
		if err := cmd.ExecuteContext(t.Context()); err != nil {
			t.Fatal(err)
		}
		if hash, _, _ := strings.Cut(out.String(), ","); hash != member[1] {
			t.Errorf("at revision %s the file has %q, the member %q", rev, out.String(), member)
		}
	}
}
