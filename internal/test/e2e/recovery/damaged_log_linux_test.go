package recovery

import (
	"crypto/sha256"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// digestsOfLog returns the digests of the files in a member's log directory.
func digestsOfLog(t *testing.T, dir string) map[string][sha256.Size]byte {
	t.Helper()
	digests := map[string][sha256.Size]byte{}
	for _, file := range harness.Must[[]string](t)(filepath.Glob(filepath.Join(dir, "log", "*"))) {
		digests[filepath.Base(file)] = sha256.Sum256(harness.Read(t, file))
	}
	return digests
}

// requireUnitFailsOnLog starts m as systemd would, and returns the error with which it refuses its log.
func requireUnitFailsOnLog(t *testing.T, m *harness.Member, wants ...string) string {
	t.Helper()
	before := digestsOfLog(t, m.Dir)
	env := []string{"NOTIFY_SOCKET=" + filepath.Join(t.TempDir(), "notify"), harness.SystemIs(t, "running")}
	r := harness.RunProgram(t, env, "", harness.Muster, m.CommandArgs()...)
	harness.RequireRefusal(t, r, systemd.ExitConfig, wants...)
	if !maps.Equal(before, digestsOfLog(t, m.Dir)) {
		t.Error("the refused start changed the log")
	}
	return r.Stderr
}

// runAdvised runs the first group of pattern in message as a shell command.
func runAdvised(t *testing.T, message, pattern string) {
	t.Helper()
	found := regexp.MustCompile(pattern).FindStringSubmatch(message)
	if found == nil {
		t.Fatalf("no command matches %s in:\n%s", pattern, message)
	}
	command := strings.Replace(found[1], "muster ctl", harness.Muster+" ctl", 1)
	if r := harness.RunProgram(t, nil, "", "/bin/sh", "-c", command); r.Code != 0 {
		t.Fatalf("%s exits %d: %s", command, r.Code, r.Stderr)
	}
}

func TestALogThatWasCutShortStopsEveryStartUntilItIsRescued(t *testing.T) {
	slot.Parallel(t)
	m := killedWithLog(t)
	m.Start(t)
	last := harness.Put(t, harness.Connect(t, m.Client), "last", "lost-with-the-cut").Header.Revision
	m.Kill()
	file := segments(t, m)[len(segments(t, m))-1]
	if err := os.Truncate(file, int64(patchFile(t, file, "value-30", func([]byte) {}))); err != nil {
		t.Fatal(err)
	}

	var message string
	for range 2 {
		message = requireUnitFailsOnLog(t, m, filepath.Base(file), "cut short", "damage.md")
	}
	runAdvised(t, message, `'(muster ctl cluster recover [^']*)'`)
	runAdvised(t, message, `'(muster ctl cluster recover [^']*) --dry-run'`)
	m.Start(t)
	requireValues(t, m, 30)
	if next := harness.Put(t, harness.Connect(t, m.Client), "next", "v").Header.Revision; next <= last {
		t.Errorf("revision %d follows revision %d", next, last)
	}
}

func TestTheUnitFailsOnEveryKindOfDamage(t *testing.T) {
	slot.Parallel(t)
	for want, damage := range map[string]string{
		"the log is missing":     "rm -r log",
		"no readable checkpoint": "rm checkpoints/*",
		"start counter":          "truncate -s 3 starts",
	} {
		t.Run(want, func(t *testing.T) {
			slot.Parallel(t)
			m := killedWithLog(t)
			r := harness.RunProgram(t, []string{"DIR=" + m.Dir}, "", "/bin/sh", "-c", `cd "$DIR" && `+damage)
			if r.Code != 0 {
				t.Fatal(r.Stderr)
			}
			env := []string{"NOTIFY_SOCKET=" + filepath.Join(t.TempDir(), "notify"), harness.SystemIs(t, "running")}
			harness.RequireRefusal(t, harness.RunProgram(t, env, "", harness.Muster, m.CommandArgs()...),
				systemd.ExitConfig, want, "damage.md")
		})
	}
}

func TestACopyOfADataDirectoryCannotWriteToTheOriginalsLog(t *testing.T) {
	slot.Parallel(t)
	home := t.TempDir()
	m := harness.NewMember(t, "m1", "--wal-dir="+filepath.Join(home, "wal"))
	original, drill, moved := filepath.Join(home, "data"), filepath.Join(home, "drill"), filepath.Join(home, "moved")
	serves := func(dir string) {
		t.Helper()
		m.Dir = dir
		m.Start(t)
		requireValues(t, m, 1)
		m.Stop(t)
	}
	copyDir := func(from, to string) {
		t.Helper()
		if r := harness.RunProgram(t, nil, "", "cp", "-a", from, to); r.Code != 0 {
			t.Fatal(r.Stderr)
		}
	}
	rescue := func(dir string) harness.Result {
		return harness.RunProgram(t, nil, "", harness.Muster, "ctl", "cluster", "recover",
			"--rescue", "--data-dir", dir)
	}
	m.Dir = original
	m.Start(t)
	harness.Put(t, harness.Connect(t, m.Client), "k00", "value-00")
	m.Stop(t)
	before := digestsOfLog(t, original)

	copyDir(original, drill)
	m.Dir = drill
	requireUnitFailsOnLog(t, m, "belongs to "+original)
	refused := rescue(drill)
	if _, err := os.Stat(filepath.Join(drill, "before-recovery.db")); refused.Code != 1 || err == nil {
		t.Fatalf("the recovery of a copy has begun, and exits %d: %s", refused.Code, refused.Stderr)
	}
	runAdvised(t, refused.Stderr, `a log of its own, run '([^']*)'`)
	if r := rescue(drill); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	serves(drill)
	if !maps.Equal(before, digestsOfLog(t, original)) {
		t.Fatal("the drill changed the original's log")
	}

	// A copy takes over once the original gives the log up, and keeps it through a recovery.
	copyDir(original, moved)
	m.Dir = moved
	runAdvised(t, requireUnitFailsOnLog(t, m), `for good, run '([^']*)'`)
	if r := rescue(moved); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	m.Dir = filepath.Join(t.TempDir(), "copy")
	copyDir(moved, m.Dir)
	requireUnitFailsOnLog(t, m, "belongs to "+moved)
	serves(moved)

	// Release 0.9.0 recorded no owner. Its directory is moved to another file system.
	if err := os.Remove(filepath.Join(home, "wal", "data-dir")); err != nil {
		t.Fatal(err)
	}
	far := filepath.Join(t.TempDir(), "far")
	copyDir(moved, far)
	if err := os.RemoveAll(moved); err != nil {
		t.Fatal(err)
	}
	runAdvised(t, rescue(far).Stderr, `was moved, run '([^']*)'`)
	if r := rescue(far); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	serves(far)
}
