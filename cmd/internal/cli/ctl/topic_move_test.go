package ctl

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestACursorIsMovedFromTheShell(t *testing.T) {
	slot.Parallel(t)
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
		{"publish t d", 0, "4"},
		{"publish t e --max-count 1", 0, "5"},
		{"trim t --keep 1", 0, "0\nNote: cursors that were moved"},
	} {
		r := start(t, endpoint, strings.NewReader(""), strings.Fields("topic "+step.command)...)
		code := r.wait()
		if out := r.out.String() + r.err.String(); code != step.code || !strings.Contains(out, step.want) {
			t.Fatalf("%s: got %d and %q, want %d and %q", step.command, code, out, step.code, step.want)
		}
	}
}

func TestASkipStopsAHungCommand(t *testing.T) {
	slot.Parallel(t)
	endpoint := mustertest.Start(t, 1).Endpoints()[0]
	run := func(args ...string) *running {
		return start(t, endpoint, strings.NewReader(""), append([]string{"topic"}, args...)...)
	}
	run("publish", "t", "3600", "0").wait()
	subscriber := run("subscribe", "t", "--cursor", "c", "--count", "1", "--",
		"sh", "-c", `read n; echo "began $n"; sleep "$n"; echo "ended $n"`)
	subscriber.awaitOutput("began 3600")

	run("skip", "t", "c", "1").wait()
	if code := subscriber.wait(); code != 0 || subscriber.out.String() != "began 3600\nbegan 0\nended 0\n" {
		t.Errorf("got %d, %q and %q", code, subscriber.out, subscriber.err)
	}
}
