package template

import (
	"bytes"
	"io/fs"
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// onOwnThread runs f on a thread that ends with it, so f may change the thread's credentials and
// mounts.
func onOwnThread(t *testing.T, f func()) {
	t.Helper()
	prereq.Root(t)
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		f()
	}()
	<-done
}

const agentID, readerID = 61001, 61002

// asAgent runs f with the file permissions of an unprivileged user that has the given groups.
func asAgent(t *testing.T, groups []int, f func()) {
	t.Helper()
	onOwnThread(t, func() {
		must.Get(0, unix.Setgroups(groups))
		must.Get(0, unix.Setfsgid(agentID))
		must.Get(0, unix.Setfsuid(agentID))
		f()
	})
}

// existingFile returns a file in a directory that belongs to the unprivileged user.
func existingFile(t *testing.T, own ids, mode fs.FileMode) string {
	t.Helper()
	prereq.Root(t)
	dir := t.TempDir()
	dest := filepath.Join(dir, "out")
	must.Get(0, os.Chmod(filepath.Dir(dir), 0o755))
	must.Get(0, os.Chown(dir, agentID, agentID))
	must.Get(0, os.WriteFile(dest, []byte("old content"), mode))
	must.Get(0, os.Chown(dest, own.UID, own.GID))
	must.Get(0, os.Chmod(dest, mode))
	return dest
}

// installAsAgent starts a worker for dest, as after a restart, and installs content with it.
func installAsAgent(t *testing.T, dest, content string, groups ...int) (lost *ownerChange, log string) {
	t.Helper()
	var logged bytes.Buffer
	cfg := &Config{StateDir: filepath.Dir(dest), Logger: slog.New(slog.NewTextHandler(&logged, nil))}
	w := newWorker(cfg, must.Get(prepare(File{Contents: "x", Dest: dest})), nil)
	asAgent(t, groups, func() {
		old := must.Get(os.Lstat(dest))
		if _, err := w.install(t.Context(), []byte(content), func() {}); err != nil {
			t.Error(err)
		}
		w.noteOwner(old)
	})
	w.state.save()
	if got := string(must.Get(os.ReadFile(dest))); got != content {
		t.Errorf("got %q, want %q", got, content)
	}
	return w.state.LostOwner, logged.String()
}

func TestAnUnprivilegedAgentKeepsTheOwnerOrSaysSo(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		before, after  ids
		mode           fs.FileMode
		groups         []int
		logged, listed bool
	}{
		"member of the group":   {ids{agentID, readerID}, ids{agentID, readerID}, 0o640, []int{readerID}, false, false},
		"root's file":           {ids{0, readerID}, ids{agentID, readerID}, 0o640, []int{readerID}, true, false},
		"readable by all":       {ids{0, readerID}, ids{agentID, agentID}, 0o644, nil, true, false},
		"group locked out":      {ids{0, readerID}, ids{agentID, agentID}, 0o640, nil, true, true},
		"owner locked out":      {ids{readerID, 0}, ids{agentID, agentID}, 0o600, nil, true, true},
		"overwritten for group": {ids{agentID, readerID}, ids{agentID, readerID}, 0o640, nil, false, false},
		"overwritten read-only": {ids{agentID, readerID}, ids{agentID, readerID}, 0o440, nil, false, false},
		"overwritten for owner": {ids{readerID, agentID}, ids{readerID, agentID}, 0o660, nil, false, false},
	} {
		dest := existingFile(t, c.before, c.mode)
		lost, log := installAsAgent(t, dest, "new", c.groups...)
		info := must.Get(os.Stat(dest))
		if idsOf(info) != c.after || info.Mode() != c.mode || (lost != nil) != c.listed || strings.Contains(log, "owner and group") != c.logged {
			t.Errorf("%s: owner %v, mode %v, state %v, log %q", name, idsOf(info), info.Mode(), lost, log)
		}
	}
}

func TestAnOwnerThatTheAgentMayNotSetNamesTheRemedy(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		want   ids
		groups []int
		remedy string
	}{
		{ids{-1, readerID}, nil, "SupplementaryGroups="},
		{ids{-1, readerID}, []int{readerID}, ""},
		{ids{readerID, -1}, nil, "set the template's group or perms"},
	} {
		f := must.Get(os.Open(existingFile(t, ids{agentID, agentID}, 0o640)))
		var err error
		asAgent(t, c.groups, func() { err = setOwner(f, c.want.UID, c.want.GID) })
		must.Get(0, f.Close())
		if (err == nil) != (c.remedy == "") || err != nil && !strings.Contains(err.Error(), c.remedy) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

func TestAnOwnerThatReadsThroughTheGroupIsNotLockedOut(t *testing.T) {
	t.Parallel()
	u, err := user.Lookup("nobody")
	if err != nil {
		prereq.Missing(t, "no user nobody", "add that user")
	}
	uid, gid := must.Get(strconv.Atoi(u.Uid)), must.Get(strconv.Atoi(u.Gid))
	if lost, _ := installAsAgent(t, existingFile(t, ids{uid, gid}, 0o640), "new", gid); lost != nil {
		t.Errorf("a member of the group: %v", lost.problem())
	}
	lost, _ := installAsAgent(t, existingFile(t, ids{uid, readerID}, 0o640), "new", readerID)
	if lost == nil || !strings.Contains(lost.problem().Error(), "restore the owner") {
		t.Errorf("another user: the state has %v", lost)
	}
}

func TestALostGroupIsReportedUntilItIsRestored(t *testing.T) {
	t.Parallel()
	dest := existingFile(t, ids{0, readerID}, 0o640)
	for _, content := range []string{"1", "1", "2"} {
		if lost, _ := installAsAgent(t, dest, content); lost == nil || !strings.Contains(lost.problem().Error(), "0:61002 to 61001:61001") {
			t.Fatalf("%s: the state has %v", content, lost)
		}
	}
	if lost, _ := installAsAgent(t, dest, "2", readerID); lost != nil ||
		idsOf(must.Get(os.Stat(dest))).GID != readerID {
		t.Errorf("the group was not restored: %v", lost)
	}
}

func TestAFileInAReadOnlyDirectoryIsOverwritten(t *testing.T) {
	t.Parallel()
	dest := existingFile(t, ids{agentID, agentID}, 0o644)
	must.Get(0, os.Chown(filepath.Dir(dest), 0, 0))
	installAsAgent(t, dest, "new")
}

func TestABindMountedDestinationIsOverwritten(t *testing.T) {
	t.Parallel()
	source, dest := existingFile(t, ids{7, 8}, 0o640), existingFile(t, ids{}, 0o644)
	var refused error
	onOwnThread(t, func() {
		if refused = unix.Unshare(unix.CLONE_NEWNS); refused == nil {
			refused = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
		}
		if refused != nil {
			return
		}
		must.Get(0, unix.Mount(source, dest, "", unix.MS_BIND, ""))
		// Detach the mount, because a process that another test is starting may have the file open.
		defer func() { must.Get(0, unix.Unmount(dest, unix.MNT_DETACH)) }()
		j, calls := must.Get(prepare(File{Contents: "x", Dest: dest})), 0
		changed, err := j.install(t.Context(), []byte("new"), func() { calls++ })
		if !changed || err != nil || calls != 1 {
			t.Errorf("changed %v, error %v, %d calls", changed, err, calls)
		}
	})
	if refused != nil {
		prereq.Missing(t, "no mounts", prereq.AsRoot)
	}
	if got := string(must.Get(os.ReadFile(source))); got != "new" ||
		len(must.Get(os.ReadDir(filepath.Dir(dest)))) != 1 {
		t.Errorf("the mounted file has %q, or a temporary file is left", got)
	}
}

func TestInPlaceKeepsTheInodeAndRunsTheCheck(t *testing.T) {
	t.Parallel()
	dest := filepath.Join(t.TempDir(), "out")
	j := must.Get(prepare(File{
		Contents: "x", Dest: dest, InPlace: true, Check: Command{"grep", "-q", "good", pathMark},
	}))
	must.Get(j.install(t.Context(), []byte("good"), func() {}))
	first := must.Get(os.Stat(dest))
	for _, c := range [][2]string{{"good and longer", "good and longer"}, {"bad", "good and longer"}, {"good", "good"}} {
		_, err := j.install(t.Context(), []byte(c[0]), func() {})
		if got := string(must.Get(os.ReadFile(dest))); got != c[1] || (err == nil) != (c[0] == c[1]) ||
			!os.SameFile(first, must.Get(os.Stat(dest))) {
			t.Errorf("%s: got %q, %v", c[0], got, err)
		}
	}
	if files := must.Get(os.ReadDir(filepath.Dir(dest))); len(files) != 1 {
		t.Errorf("the directory has %v", files)
	}
}
