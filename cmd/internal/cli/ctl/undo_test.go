package ctl

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/identity/historyid"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// A syncRig runs commands against a member that allows two operations in a transaction.
type syncRig struct {
	*testing.T
	endpoint string
	client   *sdk.Client
	input    string
	asMuster bool   // run "muster ctl" instead of etcdctl
	onOutput func() // called before the next command's first output
	stdout   []byte // of the last command, without the progress that a slow one prints
}

func (r *syncRig) Write(p []byte) (int, error) {
	if f := r.onOutput; f != nil {
		r.onOutput = nil
		f()
	}
	r.stdout = append(r.stdout, p...)
	return len(p), nil
}

// run checks a command's exit code and output, and returns the output.
func (r *syncRig) run(ctx context.Context, args string, wantCode int, want ...string) string {
	r.Helper()
	var out bytes.Buffer
	r.stdout = nil
	cmd, words := Etcdctl(), append([]string{"--endpoints", r.endpoint}, strings.Fields(args)...)
	if r.asMuster {
		cmd = Command()
	}
	code := executeCommand(ctx, cmd, words, strings.NewReader(r.input), io.MultiWriter(r, &out), &out)
	for _, text := range append(want, "") {
		if code != wantCode || !strings.Contains(out.String(), text) {
			r.Fatalf("%s: got exit code %d, want %d and %q in:\n%s", args, code, wantCode, text, &out)
		}
	}
	return out.String()
}

func (r *syncRig) ok(args string, want ...string) string {
	r.Helper()
	return r.run(r.Context(), args, 0, want...)
}

// suggested returns the arguments of the last command that the output suggests.
func (r *syncRig) suggested(out string) string {
	r.Helper()
	i := strings.LastIndex(out, ":\n  etcdctl ")
	if i < 0 {
		r.Fatalf("no command is suggested in:\n%s", out)
	}
	line, _, _ := strings.Cut(out[i+len(":\n  etcdctl "):], "\n")
	return line
}

// put writes keys with one value, and returns the revision after that.
func (r *syncRig) put(value string, keys ...string) (rev int64) {
	r.Helper()
	for _, key := range keys {
		res, err := r.client.Put(r.Context(), key, []byte(value))
		if err != nil {
			r.Fatal(err)
		}
		rev = res.Header.Revision
	}
	return rev
}

func (r *syncRig) expectKeys(prefix, want string) {
	r.Helper()
	if got := strings.Join(strings.Fields(r.ok("get --prefix "+prefix)), " "); got != want {
		r.Errorf("the keys are %q, want %q", got, want)
	}
}

func TestUndoExportAndImport(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--max-txn-ops=2", "--unsafe-no-fsync")
	client := cluster.Client()
	// The leader replicates its flags shortly after it starts to serve.
	testcluster.Eventually(t, testTimeout, 10*time.Millisecond, "the limit of two operations applies", func() bool {
		_, err := client.Txn(t.Context(), sdk.Txn{Then: []sdk.Op{sdk.OpGet("a"), sdk.OpGet("b"), sdk.OpGet("c")}})
		return err != nil && strings.Contains(err.Error(), "too many operations")
	})
	for _, c := range []struct {
		name string
		test func(*syncRig)
	}{
		{"the printed commands apply and reverse an undo", testUndoCommands},
		{"a confirmation keeps what changed after the preview", testConfirmation},
		{"a log gets values only from a preview", testValuesInLogs},
		{"a confirmation refuses another file", testChangedFile},
		{"pruning spares what the file never covered", testPruneRefusals},
		{"an undo spares the keys beside its folder", testUndoBesideAFolder},
		{"a partial undo says how to go on", testPartialUndo},
		{"an export is private, and complete or absent", testExportFile},
		{"an import checks everything first", testImport},
		{"a wrong clock does not choose the timeline", testUndoFromMisdatedArchive},
		{"an archive reaches past compaction", testUndoFromArchive},    // this one compacts
		{"a stopped undo outlives its source", testStoppedUndoIsSaved}, // so does this one
		{"a preview can be out of date", testStalePreview},             // and this one
		{"a printed command has no password", testUndoAsUser},          // this one enables authentication
	} {
		t.Run(c.name, func(t *testing.T) { c.test(&syncRig{T: t, endpoint: cluster.Endpoints()[0], client: client}) })
	}
}

func testUndoCommands(r *syncRig) {
	rev := r.put("old", "/u/1", "/u/2")
	r.put("new", "/u/2", "/u/3")
	r.ok("del /u/1")
	preview := r.ok(fmt.Sprint("undo /u/ --limit 2 --to ", rev), "change /u/2\n", "    - new\n    + old\n", "... and 1 more", "1 to create, 1 to change, 1 to delete", "not atomic")
	r.expectKeys("/u/", "/u/2 new /u/3 new")
	applied := r.ok(r.suggested(preview), "Applied: 1 created, 1 changed, 1 deleted.")
	r.expectKeys("/u/", "/u/1 old /u/2 old")
	r.ok(r.suggested(preview), "Nothing to do.")

	r.put("theirs", "/u/later")
	var result syncResult
	r.ok(r.suggested(applied) + " -w json")
	if err := json.Unmarshal(r.stdout, &result); err != nil ||
		result.Result.Total() != 3 || len(result.Changes) != 3 || result.Reverse == "" {
		r.Errorf("got %+v and %v", result, err)
	}
	r.expectKeys("/u/", "/u/2 new /u/3 new /u/later theirs")
	r.put("theirs", "/u/2")
	r.ok(strings.TrimPrefix(result.Reverse, "etcdctl "), "Skipped 1 key (changed again later): /u/2")
	r.expectKeys("/u/", "/u/1 old /u/2 theirs /u/later theirs")
	r.run(r.Context(), "undo /u/ --to 3 --until 2", exitArgs, "swap them")
	r.run(r.Context(), "undo /u/ --to 99999 -w json", exitArgs, `{"error":"`)
	r.run(r.Context(), "export /u/ --at 99999", exitArgs, "does not exist yet")
	r.run(r.Context(), "put /u/1 too-large --max-request-bytes 8", exitError, "was not sent")
	r.run(r.Context(), "undo /u/", exitArgs, "needs --to")
	r.run(r.Context(), "undo /u/ --to 1 --identity key", exitArgs, "set --from")
}

func testConfirmation(r *syncRig) {
	for i, command := range []string{"undo %s --to %d", "import - --prune --prefix %s --limit %d"} {
		p := fmt.Sprintf("/confirm%d/", i)
		rev := r.put("old", p+"changed", p+"gone", p+"kept", p+"rewritten", p+"undone")
		r.input = r.ok("export " + p)
		r.put("bad", p+"rewritten", p+"undone", p+"extra", p+"adopted")
		preview := r.ok(fmt.Sprintf(command, p, rev), "0 to create, 2 to change, 2 to delete")

		r.put("theirs", p+"changed", p+"new", p+"adopted")
		r.put("bad", p+"rewritten")
		r.ok("del " + p + "gone")
		r.ok(r.suggested(preview), "Skipped 5 keys (changed after the preview)", "0 created, 1 changed, 1 deleted")
		want := "@adopted theirs @changed theirs @kept old @new theirs @rewritten bad @undone old"
		r.expectKeys(p, strings.ReplaceAll(want, "@", p))

		// A confirmation without --yes is no new preview of the later writes.
		r.ok(strings.TrimSuffix(r.suggested(preview), " --yes"), "Nothing to do.")
	}
}

func testValuesInLogs(r *syncRig) {
	rev := r.put("user: secret-name\npassword: secret-old\n", "/log/changed", "/log/created")
	r.input = r.ok("export /log/")
	damage := func() {
		r.put("user: secret-name\npassword: secret-new\n", "/log/changed", "/log/deleted")
		r.ok("del /log/created")
	}
	undo := fmt.Sprint("undo /log/ --to ", rev)

	for command, code := range map[string]int{
		undo + " --yes": 0, "import - --prune --yes": 0, "import - --prune --check": exitDrift,
	} {
		for _, format := range []string{" -w simple", " -w json"} {
			damage()
			out := r.run(r.Context(), command+format, code, "/log/changed", "changed: line 2")
			if strings.Contains(out, "secret") {
				r.Errorf("%s%s prints a value:\n%s", command, format, out)
			}
		}
	}

	damage()
	preview := r.ok(fmt.Sprint("undo /log/changed --to ", rev), "- password: secret-new", "+ password: secret-old")
	if strings.Contains(preview, "secret-name") {
		r.Errorf("the preview quotes an unchanged line:\n%s", preview)
	}
}

func testChangedFile(r *syncRig) {
	r.put("old", "/edit/1", "/edit/2")
	file := r.ok("export /edit/")
	r.put("bad", "/edit/1")
	r.input = file
	confirm := r.suggested(r.ok("import - --prune", "0 to create, 1 to change, 0 to delete"))

	for _, edit := range [][2]string{
		{`"/edit/2" = "old"`, ""},
		{`2" = "old"`, `2" = "new"`},
		{`2" = "old"`, `2o" = "ld"`},
		{`prefix "/edit/"`, `prefix "/"`},
	} {
		r.input = strings.Replace(file, edit[0], edit[1], 1)
		refusal := r.run(r.Context(), confirm, exitError, "the file has changed")
		r.expectKeys("/edit/", "/edit/1 bad /edit/2 old")
		_, again, _ := strings.Cut(refusal, "run: etcdctl ")
		r.ok(again, "Nothing was changed")
	}

	// A repeated export differs in its comment.
	r.input = strings.Replace(file, "# revision ", "# revision 1", 1)
	r.ok(confirm, "0 created, 1 changed, 0 deleted")
}

func testStalePreview(r *syncRig) {
	undo := fmt.Sprint("undo /stale/ --to ", r.put("old", "/stale/1", "/stale/2"))
	r.input = r.ok("export /stale/")
	r.ok("del /stale/1")
	preview := r.ok("import -")
	r.run(r.Context(), undo+" --yes --previewed 99999", exitError, "the preview is out of date")
	r.run(r.Context(), undo+" --yes --previewed 0", exitArgs, "--previewed needs")

	r.ok("del /stale/2")
	r.ok(fmt.Sprint("compaction ", r.put("", "/elsewhere", "/elsewhere")))
	refusal := r.run(r.Context(), r.suggested(preview), exitError, "the preview is out of date")
	r.expectKeys("/stale/", "")
	_, again, _ := strings.Cut(refusal, "run: etcdctl ")
	r.ok(r.suggested(r.ok(again, "2 to create")))
	r.expectKeys("/stale/", "/stale/1 old /stale/2 old")
}

func testUndoBesideAFolder(r *syncRig) {
	first := r.put("old", "/team/1", "/teams/1")
	undo := fmt.Sprint("undo /team --yes --to ", first)
	r.ok("del /team --prefix")
	r.ok(r.suggested(r.ok(undo, "2 created")), "2 deleted")
	r.ok(undo, "2 created")

	r.put("new", "/team/1", "/teams/1", "/teams/2")
	r.run(r.Context(), undo, exitArgs, "2 keys beside it (/teams/)", "--literal")
	r.expectKeys("/team", "/team/1 new /teams/1 new /teams/2 new")
	reverse := r.suggested(r.ok(undo + " --literal"))
	r.expectKeys("/team", "/team/1 old /teams/1 old")
	r.ok(reverse)
	r.expectKeys("/team", "/team/1 new /teams/1 new /teams/2 new")

	rev := r.put("old", "/job1", "/job10")
	r.put("new", "/job1", "/job10", "/job2")
	r.run(r.Context(), fmt.Sprint("undo /job1 --yes --to ", rev), exitArgs, "1 key beside it (/job10)")
	r.run(r.Context(), fmt.Sprint("undo /tea --yes --to ", first), exitArgs, "(/team/, /teams/)")
	// Without a folder or a key of that name, the prefix can only be meant as text.
	r.ok(fmt.Sprint("undo /job --yes --to ", rev), "2 changed, 1 deleted")
}

func testPruneRefusals(r *syncRig) {
	r.input = strings.TrimSuffix(r.ok("export /void/"), "Exported no keys.\n")
	r.ok("import - --prune --yes", "Nothing to do.")
	r.put("v", "/void/1")
	r.run(r.Context(), "import - --prune --check", exitDrift)
	r.run(r.Context(), "import - --prune --yes", exitError, "the file has no keys", "add --force")
	r.expectKeys("/void/", "/void/1 v")
	r.ok(r.suggested(r.ok("import - --prune --force")))
	r.expectKeys("/void/", "")

	r.put("v", "/shop/1")
	withoutSlash, withSlash := r.ok("export /shop"), r.ok("export /shop/")
	r.input = withoutSlash
	r.put("v", "/shop/2")
	r.ok("import - --prune --yes", "1 deleted")
	r.put("v", "/shop/2", "/shopping/cart")
	r.run(r.Context(), "import - --prune --yes", exitError, "1 key beside /shop/ (/shopping/)", "--force")
	r.input = r.ok("export /shop")
	r.put("v", "/shopping/list")
	r.run(r.Context(), "import - --prune --yes", exitError, "export /shop/ instead to prune")
	r.ok("del /shopping/list")
	r.expectKeys("/shop", "/shop/1 v /shop/2 v /shopping/cart v")
	r.input = withSlash
	r.ok("import - --prune --yes")
	r.expectKeys("/shop", "/shop/1 v /shopping/cart v")
	r.input = withoutSlash
	r.ok("import - --prune --yes --force")
	r.expectKeys("/shop", "/shop/1 v")

	r.input = withSlash
	r.put("v", "/stage/1", "/stage/2", "/flat.2")
	r.run(r.Context(), "import - --prune --yes --prefix /stage", exitError, "use --prefix /stage/ ", "--force")
	r.expectKeys("/stage", "/stage/1 v /stage/2 v")
	r.ok("import - --prune --yes --prefix /stage/")
	r.expectKeys("/stage", "/stage/1 v")
	r.ok("import - --prune --yes --prefix /stage --force")
	r.expectKeys("/stage", "/stage1 v")
	r.ok("import - --prune --yes --prefix /flat.")
	r.expectKeys("/flat", "/flat.1 v")

	r.input = withoutSlash
	r.put("v", "/qa/1", "/qa/2")
	r.run(r.Context(), "import - --prune --yes --prefix /qa/", exitError, "use --source-prefix /shop/ ", "--force")
	r.expectKeys("/qa", "/qa/1 v /qa/2 v")
	r.ok("import - --prune --yes --prefix /qa/ --source-prefix /shop/")
	r.expectKeys("/qa", "/qa/1 v")

	r.put("v", "app/1", "app/2", "apple/1")
	r.input = `[{"key": "app/1", "value": "dg=="}]`
	r.run(r.Context(), "import - --prune --yes --prefix /qa", exitError, "use --prefix /qa/ ", "--force")
	r.expectKeys("/qa", "/qa/1 v")
	r.run(r.Context(), "import - --prune --yes --source-prefix app", exitError, "use --source-prefix app/ ", "--force")
	r.ok("import - --prune --yes --source-prefix app/")
	r.expectKeys("app", "app/1 v apple/1 v")

	r.put("v", "feature.a")
	r.input = r.ok("export feature.")
	r.put("v", "feature.b")
	r.ok("import - --prune --yes")
	r.expectKeys("feature.", "feature.a v")
}

func testPartialUndo(r *syncRig) {
	undo := fmt.Sprint("undo /p/ --yes --to ", r.put("old", "/p/1", "/p/2", "/p/3", "/p/4"))
	r.ok("del --prefix /p/")
	r.onOutput = func() { r.put("theirs", "/p/4") }
	out := r.run(r.Context(), undo, exitError, "Stopped after 2 of 4 changes", "another client changed /p/4")
	r.savedFile(out)
	r.expectKeys("/p/", "/p/1 old /p/2 old /p/4 theirs")
	rest, _, _ := strings.Cut(out, "To reverse this")
	r.ok(strings.TrimSuffix(r.suggested(rest), " --yes"), "1 to create, 0 to change", "after the preview): /p/4")
	r.ok(r.suggested(out))
	r.expectKeys("/p/", "/p/4 theirs")

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	r.onOutput = cancel
	r.ok(r.suggested(r.run(ctx, undo, exitError, "Stopped after 0 of 4 changes", "To apply the rest")))
	r.expectKeys("/p/", "/p/1 old /p/2 old /p/3 old /p/4 old")
}

// savedFile returns the file that a stopped undo names in its output, and removes it after the test.
func (r *syncRig) savedFile(out string) string {
	r.Helper()
	_, rest, _ := strings.Cut(out, "etcdctl import ")
	file, _, _ := strings.Cut(rest, " --endpoints")
	file = strings.Trim(file, `'"`)
	if info, err := os.Stat(file); err != nil || runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		r.Fatalf("the saved file is %v: %v, after:\n%s", info, err, out)
	}
	r.Cleanup(func() { os.Remove(file) })
	return file
}

func testStoppedUndoIsSaved(r *syncRig) {
	undo := fmt.Sprint("undo /s/ --yes --to ", r.put("old", "/s/1", "/s/2", "/s/3", "/s/4"))
	r.ok("del --prefix /s/")
	r.put("new", "/s/5")
	r.onOutput = func() {
		if err := r.client.Compact(r.Context(), r.put("theirs", "/s/4")); err != nil {
			r.Error(err)
		}
	}
	file := r.savedFile(r.run(r.Context(), undo, exitError, "Stopped after 4 of 5 changes"))
	r.ok("import --yes "+file, "Applied: 0 created, 1 changed, 0 deleted.")
	r.expectKeys("/s/", "/s/1 old /s/2 old /s/3 old /s/4 old")
}

func testExportFile(r *syncRig) {
	const value = "\ufeffa\r\n\x00\xff"
	dir := r.TempDir()
	file := filepath.Join(dir, "keys")
	rev := r.put(value, "/e/\xff\n")
	r.put("later", "/e/later")
	if err := os.WriteFile(file, []byte("earlier export"), 0o644); err != nil {
		r.Fatal(err)
	}
	ctx, cancel := context.WithCancel(r.Context())
	cancel()
	r.run(ctx, "export /e/ -o "+file, exitError)
	left, _ := os.ReadDir(dir)
	if text, _ := os.ReadFile(file); string(text) != "earlier export" || len(left) != 1 {
		r.Errorf("a failed export leaves %v, with %q", left, text)
	}
	r.ok(fmt.Sprintf("export /e/ --at %d -o %s", rev, file), "Exported 1 key at revision")
	if info, err := os.Stat(file); err != nil || runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		r.Errorf("the file is %v: %v", info, err)
	}
	r.ok(r.suggested(r.ok("import --prefix /e2/ " + file)))
	if got, err := r.client.Get(r.Context(), "/e2/\xff\n"); err != nil || len(got.KVs) != 1 || string(got.KVs[0].Value) != value {
		r.Errorf("got %+v and %v", got, err)
	}
	lease, err := r.client.Grant(r.Context(), time.Hour)
	if err != nil {
		r.Fatal(err)
	}
	r.ok(fmt.Sprintf("put /e/held v --lease %x", lease.ID))
	r.ok("export /e/", "(leased now): /e/held")
	r.ok(fmt.Sprint("export /e/ --at ", r.put("permanent", "/e/held")-1), "(leased at that time): /e/held")
	r.run(r.Context(), "export /e/ -o "+dir, exitArgs, "not a regular file")
}

func testImport(r *syncRig) {
	r.put("old", "/i/1", "/i/2")
	file := r.ok("export /i/")
	r.put("new", "/i/1", "/i/3")
	r.input = strings.TrimSuffix(file, "end\n")
	r.run(r.Context(), "import - --prune --yes", exitInput, "standard input: the file is incomplete")
	r.run(r.Context(), "import - -w json", exitInput, `{"error":"standard input: the file is incomplete`)
	r.input = r.ok("export /i")
	r.ok("import - --prefix /j/", "doubles a slash in 3 keys (/j//1, ")
	r.input = file
	r.ok("quota set /q/ --keys 1")
	r.run(r.Context(), "import - --prefix /q/ --yes", exitError, "allows 1 key, but 2 are needed", "nothing was changed")
	r.expectKeys("/q/", "")
	r.ok("import - --yes")
	r.expectKeys("/i/", "/i/1 old /i/2 old /i/3 new")
	r.ok("import - --yes --prune")
	r.expectKeys("/i/", "/i/1 old /i/2 old")

	r.put("1", "c/stale", "other/1")
	r.input = `[{"key": "c/1", "flags": 0, "value": "MQ=="}]`
	r.run(r.Context(), "import - --prune --yes", exitArgs, "--prune needs --source-prefix")
	r.run(r.Context(), "import - --source-prefix d/", exitInput, "c/1 is outside the prefix d/")
	r.ok("import - --prune --source-prefix c/ --yes", "1 created, 0 changed, 1 deleted")
	r.expectKeys("other/", "other/1 1")
}

// archiveBase writes an archive with one base. The base claims the cluster's lineage plus shift.
func (r *syncRig) archiveBase(shift uint64) string {
	check := func(err error) {
		r.Helper()
		if err != nil {
			r.Fatal(err)
		}
	}
	dir := r.TempDir()
	store, err := blob.Open(dir, blob.Options{})
	check(err)
	v, err := vault.Create(r.Context(), store, vault.Encryption{None: true})
	check(err)
	history, err := historyid.Parse(r.client.History())
	check(err)
	history.Lineage += shift
	base, err := v.SpoolBase("", archive.TimelineName(time.Now(), history, 1), func(w io.Writer) (archive.Position, error) {
		info, err := source.Base(r.Context(), r.client.Conn(), archive.Anchor{}, w)
		return archive.Position{Index: info.Index, Revision: info.Revision, Time: info.MaxTime}, err
	})
	check(err)
	defer base.Close()
	check(v.PutBase(r.Context(), base))
	return dir
}

func testUndoFromMisdatedArchive(r *syncRig) {
	h := replaytest.New(r)
	h.Base()
	now := h.Now
	h.Now = now.AddDate(3, 0, 0)
	h.Entry(replaytest.Put("/clock/k", "misdated"))
	h.Now = now.Add(time.Second)
	h.Entry(replaytest.Put("/clock/k", "corrected"))
	h.Segment()
	h.Now = now.Add(time.Minute)
	h.Entry(replaytest.Put("/clock/k", "unarchived"))
	h.NewTimeline()
	h.Base()
	h.Entry(replaytest.Put("/clock/k", "wanted"))
	at := h.Now.Format(time.RFC3339Nano)
	h.Entry(replaytest.Put("/clock/k", "later"))
	h.Segment()
	r.ok(fmt.Sprintf("undo /clock/ --yes --allow-other-cluster --from %s --identity %s --to %s", h.Dir, h.KeyFile, at))
	r.expectKeys("/clock/", "/clock/k wanted")
}

func testUndoFromArchive(r *syncRig) {
	undo := fmt.Sprint("undo /f/ --to ", r.put("old", "/f/1"))
	own, other := r.archiveBase(0), r.archiveBase(1)
	r.ok(fmt.Sprint("compaction ", r.put("new", "/f/1", "/f/2")))
	r.run(r.Context(), undo, exitError, "compacted", "--from")
	r.run(r.Context(), "get /f/1 --at 2", exitError, "Revision 2 is compacted", "--from")
	if out := r.run(r.Context(), "export /f/ --at 2", exitError, "Revision 2 is compacted"); !strings.HasPrefix(out, "Error: ") {
		r.Errorf("a failed export prints:\n%s", out)
	}
	r.run(r.Context(), undo+" --yes --from "+other, exitError, "backup of another cluster", "--allow-other-cluster")
	preview := r.ok(undo+" --from "+own, "of the archive", "0 to create, 1 to change, 1 to delete")
	r.put("theirs", "/f/later")
	r.ok(r.suggested(preview))
	r.expectKeys("/f/", "/f/1 old /f/later theirs")
	late := r.put("new", "/f/1")
	r.run(r.Context(), fmt.Sprintf("undo /f/ --to %d --from %s", late, own), exitError, "drop --from")
	r.run(r.Context(), fmt.Sprintf("%s --until %d --from %s", undo, late, own), exitError, "use --until "+strings.Fields(undo)[3]+",")
	r.ok(r.suggested(r.ok(undo + " --allow-other-cluster --from " + other)))
	r.expectKeys("/f/", "/f/1 old")
}

func testUndoAsUser(r *syncRig) {
	undo := fmt.Sprint("undo /z/ --to ", r.put("old", "/z/1"))
	r.put("new", "/z/1")
	for _, args := range []string{
		"user add root:hunter2", "user grant-role root root", "user add ann:hunter2", "role add ann", "user grant-role ann ann",
		"role grant-permission ann --prefix read /z/", "auth enable",
	} {
		r.ok(args)
	}
	r.run(r.Context(), undo+" --user ann:hunter2", exitError, "change /z/1", "may not write /z/1")
	if out := r.ok(undo+" --user root:hunter2", " --user root --yes\n"); strings.Contains(out, "hunter2") {
		r.Errorf("the password is printed in:\n%s", out)
	}
}
