package archiveflags

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/core/archive/replay"
)

func TestProgressIsShownOnlyWhenSlowButNotesAlways(t *testing.T) {
	for terminal, want := range map[bool]string{
		false: "Replaying the archive: 2 B of 9 B\nWarning: bad \\x1b\n",
		true:  "\r\x1b[KReplaying the archive: 2 B of 9 B\r\x1b[KWarning: bad \\x1b\n",
	} {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			show := progress(&out, terminal)
			show(replay.Progress{Done: 1, Total: 9})
			time.Sleep(time.Minute)
			show(replay.Progress{Done: 2, Total: 9})
			show(replay.Progress{Done: 3, Total: 9})
			show(replay.Progress{Note: "bad \x1b"})
			show(replay.Progress{Finished: true})
			if out.String() != want {
				t.Errorf("got %q, want %q", &out, want)
			}
		})
	}
}
