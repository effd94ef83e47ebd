package ctl

import (
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestKeysOnATerminal(t *testing.T) {
	slot.Parallel(t)
	sh := newShell(t)
	for _, args := range []string{"put /app/db/host db1", `put $'/app/\e[2J' $'\e[2J'`, "put /app/empty ''"} {
		if r := sh.piped(args); r.code != 0 {
			t.Fatalf("%s: %+v", args, r)
		}
	}

	for args, want := range map[string]shellResult{
		"ls /app": {stdout: "NAME          KEYS  SIZE  CHANGED\n" +
			"/app/\\x1b[2J     -   4 B  AGO\n" +
			"/app/db/         1     -  -\n" +
			"/app/empty       -   0 B  AGO\n"},
		"ls /app --keys-only": {stdout: "/app/\\x1b[2J\n/app/db/\n/app/empty\n"},
		"ls none":             {stderr: "No key begins with \"none/\".\n"},
		"ls /ap": {stderr: "No key begins with \"/ap/\".\n" +
			"Other keys begin with \"/ap\"; add --prefix to list them.\n"},
		"ls app": {stderr: "No key begins with \"app/\".\n" +
			"A leading slash is part of a key's name; 'muster ctl ls /app/' lists other keys.\n"},
		"get /app/db/host --raw": {stdout: "db1"},
	} {
		got := sh.typed(args)
		got.stdout = regexp.MustCompile(`\d+s ago`).ReplaceAllString(got.stdout, "AGO")
		if got != want {
			t.Errorf("%s: got %+v, want %+v", args, got, want)
		}
	}
	if got := sh.typed(`get $'/app/\e[2J' --raw`); got.stdout != "" || !strings.Contains(got.stderr, "cannot show") {
		t.Errorf("an escape sequence gives %#v, want a refusal", got)
	}
}
