package backup_test

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/internal/cli/archiveflags"
	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/test/compat"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
)

// recordFixture adds a fixture during `make record-release`, from three members and a runner.
func recordFixture(t *testing.T) {
	binary, f := must.Get(cluster.Build(t.TempDir())), fixture(t.TempDir())
	t.Setenv(cluster.BinaryEnv, binary)
	key, recipient := replaytest.NewKey(t)
	check(t, os.WriteFile(f.key(), must.Get(os.ReadFile(key)), 0o600))
	access := []string{"--endpoints", cluster.Start(t, 3).Members[0].Client}
	input := ""
	ctl := func(args ...string) string {
		t.Helper()
		cmd, stderr := exec.CommandContext(t.Context(), binary, slices.Concat([]string{"ctl"}, access, args)...), new(bytes.Buffer)
		cmd.Stdin, cmd.Stderr, input = strings.NewReader(input), stderr, ""
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("ctl %v: %v: %s", args, err, stderr)
		}
		return string(out)
	}
	await := func(what string, cond func() bool) {
		cluster.Eventually(t, time.Minute, 50*time.Millisecond, what, cond)
	}
	// newest returns the newest state in the archive, if there is one.
	newest := func() (replay.Result, error) {
		v, err := (&archiveflags.Flags{From: f.archive(), Identities: []string{f.key()}}).Open(t.Context())
		if err != nil {
			return replay.Result{}, err
		}
		return replay.Restore(t.Context(), v, moment.Moment{}, replay.Options{})
	}

	ctl("put", "/app/a", "in the base")
	ctl("user", "add", "root:test")
	ctl("user", "grant-role", "root", "root")
	ctl("auth", "enable")
	access = append(access, "--user", "root:test")
	runner := must.Get(program.Start(program.NewOutput(), "", nil, binary, slices.Concat(
		[]string{"backup", "run", "--to", f.archive(), "--recipient", recipient, "--interval", "500ms", "--name", "fixture", "--data-dir", t.TempDir()}, access)...))
	defer runner.Kill()
	var base archive.Base
	await("the first base", func() bool { res, err := newest(); base = res.Base; return err == nil })

	ctl("role", "add", "app")
	ctl("role", "grant-permission", "app", "readwrite", "--prefix", "/app/")
	ctl("user", "add", "alice:secret")
	ctl("user", "grant-role", "alice", "app")
	ctl("quota", "set", "/app/", "--keys", "100")
	ctl("put", "/app/b", "by alice", "--user", "alice:secret")
	ctl("put", "/app/\xff", "\x01\xfe")
	input = "value(\"/app/a\") = \"other\"\n\nput /app/then 1\n\nput /app/else 1\ndel /app/a\n\n"
	ctl("txn")
	ctl("topic", "publish", "news", "first", "second") // an append command
	ctl("put", "/held", "1", "--lease", strings.Fields(ctl("lease", "grant", "3600"))[1])
	ctl("put", "/expiring", "1", "--lease", strings.Fields(ctl("lease", "grant", "3"))[1])
	await("the lease's expiry", func() bool { return ctl("get", "/expiring") == "" })
	ctl("del", "--prefix", "/app/", "--user", "alice:secret")
	var added struct{ Member struct{ ID uint64 } }
	await("a new member", func() bool { // it is refused until the members have been connected for a while
		out, err := exec.CommandContext(t.Context(), binary, slices.Concat([]string{"ctl", "member", "add", "new", "--learner", "-w", "json", "--peer-urls", "http://" + cluster.FreeAddr(t)}, access)...).Output()
		return err == nil && json.Unmarshal(out, &added) == nil
	})
	ctl("member", "remove", strconv.FormatUint(added.Member.ID, 16))
	ctl("compaction", "2")

	var response struct {
		Header struct{ Revision int64 }
		KVs    []storedKey
	}
	check(t, json.Unmarshal([]byte(ctl("put", "/app/last", "1", "-w", "json")), &response))
	want := expectedState{
		Keys: map[int64][]storedKey{}, Last: response.Header.Revision,
		Users: strings.Fields(ctl("user", "list")), Roles: strings.Fields(ctl("role", "list")), Quotas: []string{"/app/"},
	}
	for _, line := range strings.Split(strings.TrimSpace(ctl("lease", "list")), "\n")[1:] {
		want.Leases = append(want.Leases, must.Get(strconv.ParseInt(line, 16, 64)))
	}
	slices.Sort(want.Leases)
	for rev := base.Revision; rev <= want.Last; rev++ {
		response.KVs = nil
		check(t, json.Unmarshal([]byte(ctl("get", "", "--prefix", "--rev", fmt.Sprint(rev), "-w", "json")), &response))
		want.Keys[rev] = response.KVs
	}
	await("the last segment", func() bool { res, err := newest(); return err == nil && res.View.KV.Rev() >= want.Last })
	runner.Kill()

	check(t, os.WriteFile(f.expected(), must.Get(json.MarshalIndent(want, "", "\t")), 0o600))
	var packed bytes.Buffer
	z := zip.NewWriter(&packed)
	check(t, z.AddFS(os.DirFS(string(f))))
	check(t, z.Close())
	check(t, os.MkdirAll(fixtures, 0o755))
	check(t, os.WriteFile(filepath.Join(fixtures, compat.Recording()+".zip"), packed.Bytes(), 0o644))
}
