package ctl

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// edit runs "ctl edit" with an editor that runs script, in which $1 is the file and ctl is a
// function. It also returns the contents of the file if that remains.
func (s shell) edit(args, script string) (_ shellResult, kept string) {
	s.t.Helper()
	dir := s.t.TempDir()
	script = "ctl() { " + s.ctl + " --endpoints " + s.endpoint + ` "$@" > /dev/null; }; ` + script
	editor := "exec bash -ec " + termescape.ShellWord(script) + " editor"
	s.ctl = "TMPDIR=" + termescape.ShellWord(dir) + " EDITOR=false VISUAL=" + termescape.ShellWord(editor) + " " + s.ctl
	r := s.piped("edit " + args)

	if left, _ := os.ReadDir(dir); len(left) == 0 {
		return r, ""
	}
	files, _ := filepath.Glob(filepath.Join(dir, "*", "*"))
	if len(files) != 1 || !strings.Contains(r.stderr, "kept in "+termescape.ShellWord(files[0])) {
		s.t.Fatalf("the files %q remain after %+v", files, r)
	}
	data, err := os.ReadFile(files[0])
	if err != nil {
		s.t.Fatal(err)
	}
	return r, string(data)
}

func TestEditStoresOrKeepsWhatWasSaved(t *testing.T) {
	slot.Parallel(t)
	sh := newShell(t)
	const save = `echo new > "$1"; `
	for _, c := range []struct {
		name, old, script, flags string // the key is missing if old is empty
		code                     int
		says, stored, kept       string
	}{
		{name: "no final newline", old: "old", script: save, stored: "new"},
		{name: "final newline", old: `$'old\n'`, script: save, stored: "new\n"},
		{name: "empty line", old: "old", script: save + `echo >> "$1"`, stored: "new\n"},
		{name: "CRLF", old: `$'a\r\nb'`, script: `printf 'c\r\n' >> "$1"`, stored: "a\r\nbc"},
		{name: "replaced file", old: "old", script: `echo new > "$1~"; mv "$1~" "$1"`, stored: "new"},
		{name: "only saved", old: "old", script: `echo >> "$1"; ctl put k other`, says: "unchanged", stored: "other"},
		{name: "private", old: "old", script: `echo $(stat -c %a "${1%/*}" "$1") > "$1"`, stored: "700 600"},
		{name: "missing", script: save, says: "does not exist yet", stored: "new"},
		{name: "missing and unsaved", script: "true", says: "unchanged"},
		{name: "same change", old: "old", script: save + "ctl put k new", stored: "new"},
		{name: "Ctrl-C in the editor", old: "old", script: save + "kill -INT $PPID", stored: "new"},
		{name: "slow", old: "old", script: save + "sleep 2.1", flags: "--command-timeout 2s", stored: "new"},

		{name: "changed", old: "old", script: save + "ctl put k x", code: 1, says: "changed", stored: "x", kept: "new"},
		{name: "created", script: save + "ctl put k x", code: 1, says: "was created", stored: "x", kept: "new"},
		{name: "deleted", old: "old", script: save + "ctl del k", code: 1, says: "was deleted", kept: "new"},
		{name: "editor fails", old: "old", script: "false", code: 1, says: "failed", stored: "old"},
		{name: "editor saves and fails", old: "old", script: save + "false", code: 1, stored: "old", kept: "new"},
		{
			name: "terminated", old: "old", script: save + "kill $PPID; exec sleep 20",
			code: 143, stored: "old", kept: "new",
		},
		{
			name: "store fails", old: "old", script: `printf %100s x > "$1"`, flags: "--max-request-bytes 50",
			code: 1, says: "too large", stored: "old", kept: strings.Repeat(" ", 99) + "x",
		},
	} {
		if c.old == "" {
			sh.piped("del k")
		} else {
			sh.piped("put k " + c.old)
		}
		r, kept := sh.edit("k "+c.flags, c.script)
		stored := sh.piped("get k --raw")
		if r.code != c.code || !strings.Contains(r.stderr, c.says) || kept != c.kept ||
			stored.stdout != c.stored || (stored.code == 0) != (c.stored != "") {
			t.Errorf("%s: got %+v, the file %q and the value %+v", c.name, r, kept, stored)
		}
	}

	lease := strings.Fields(sh.piped("lease grant 600").stdout)[1]
	sh.piped("put k old --lease " + lease)
	if r, _ := sh.edit("k", save); r.stdout != "OK\n" {
		t.Errorf("a leased key gives %+v", r)
	}
	// The key goes with the lease only if the first edit has kept that.
	r, kept := sh.edit("k", `echo newer > "$1"; ctl lease revoke `+lease)
	stored := sh.piped("get k")
	if !strings.Contains(r.stderr, "lease ended") || kept != "newer" || stored.stdout != "" {
		t.Errorf("an ended lease gives %+v, the file %q and the value %+v", r, kept, stored)
	}
}

func TestEditKeepsOnlyValidConsulFlags(t *testing.T) {
	slot.Parallel(t)
	sh := newShell(t)
	const flags = keyspace.ConsulFlags + "k"
	isValid := func() bool {
		revision := regexp.MustCompile(`"mod_revision":\d+`)
		of := func(key string) string { return revision.FindString(sh.piped("get -w json " + key).stdout) }
		return of("k") != "" && of("k") == of(flags)
	}

	sh.piped(`txn <<< $'\nput k old\nput ` + flags + ` 42\n\n\n'`)
	if r, _ := sh.edit("k", `echo new > "$1"`); r.code != 0 || !isValid() {
		t.Errorf("the key has lost its flags: %+v", r)
	}
	sh.piped("put k plain")
	if r, _ := sh.edit("k", `echo new > "$1"`); r.code != 0 || isValid() {
		t.Errorf("the key has got old flags back: %+v", r)
	}
}

func TestEditOpensNoEditorForAReadOnlyKey(t *testing.T) {
	slot.Parallel(t)
	sh := newShell(t)
	for _, args := range []string{
		"put k old", "user add root:pw", "user add ann:pw", "role add r", "role grant-permission r read k",
		"user grant-role ann r", "auth enable",
	} {
		sh.piped(args)
	}
	r, kept := sh.edit("k --user ann:pw", `echo new > "$1"`)
	if r.code == 0 || !strings.Contains(r.stderr, "permission denied") || kept != "" {
		t.Errorf("got %+v and the file %q", r, kept)
	}
}
