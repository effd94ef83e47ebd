package ctl

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/sdk/mustertest"
)

func TestACursorIsMovedFromTheShell(t *testing.T) {
	endpoint := mustertest.Start(t, 1).Endpoints()[0]
	for _, step := range []struct {
		command string
		code    int
		want    string
	}{
		{"publish t a b c", 0, "3"},
		{"skip t c", exitError, "no such cursor"},
		{"subscribe t --cursor c -- grep -q a", 1, "exit status 1"},
		{"skip t c", 0, "Cursor c moved; its next message is 3"},
		{"skip t c", exitError, "no failure is recorded"},
		{"skip t c 2", 0, "has already passed message 2"},
		{"seek t c start", exitArgs, "invalid position"},
		{"seek t c end -w json", 0, `{"next":4,"moved":true}`},
		{"seek t c 1", 0, "its next message is 1"},
		{"trim t --keep 1", 0, "2"},
		{"subscribe t --cursor c --count 1", 0, "c\nWarning: 2 messages, up to sequence number 2, were trimmed"},
	} {
		r := start(t, endpoint, strings.NewReader(""), strings.Fields("topic "+step.command)...)
		code := r.wait()
		if out := r.out.String() + r.err.String(); code != step.code || !strings.Contains(out, step.want) {
			t.Fatalf("%s: got %d and %q, want %d and %q", step.command, code, out, step.code, step.want)
		}
	}
}
