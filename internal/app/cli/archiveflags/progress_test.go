package archiveflags

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/archive/replay"
)

func TestProgressIsShownOnlyWhenSlowButNotesAlways(t *testing.T) {
	for terminal, want := range map[bool]string{
		false: "Replaying the archive: 2 B of 9 B\nWarning: bad \\x1b\n",
		true:  "\r\x1b[KReplaying the archive: 2 B of 9 B\r\x1b[KWarning: bad \\x1b\n",
	} {
		var out strings.Builder
		now := time.Now()
		show := progress(&out, terminal, func() time.Time { return now })
		show(replay.Progress{Done: 1, Total: 9})
		now = now.Add(time.Minute)
		show(replay.Progress{Done: 2, Total: 9})
		show(replay.Progress{Done: 3, Total: 9})
		show(replay.Progress{Note: "bad \x1b"})
		show(replay.Progress{Finished: true})
		if out.String() != want {
			t.Errorf("got %q, want %q", &out, want)
		}
	}
}
