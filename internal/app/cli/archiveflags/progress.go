package archiveflags

import (
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"

	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/internal/app/inspect/phrase"
	"github.com/musterhq/muster/internal/base/termescape"
)

// Progress returns a function that prints a replay's notes, and its progress if it is slow. On a
// terminal it redraws one line; elsewhere it prints a line periodically.
func Progress(w io.Writer) func(replay.Progress) { return progress(w, IsTerminal(w), time.Now) }

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

func progress(w io.Writer, terminal bool, now func() time.Time) func(replay.Progress) {
	interval, erase, end := 5*time.Second, "", "\n"
	if terminal {
		interval, erase, end = time.Second/2, "\r\x1b[K", ""
	}
	last, shown := now(), false
	return func(p replay.Progress) {
		if p.Note == "" && !p.Finished {
			if t := now(); t.Sub(last) >= interval {
				fmt.Fprintf(w, "%sReplaying the archive: %s of %s%s", erase, phrase.Bytes(p.Done), phrase.Bytes(p.Total), end)
				last, shown = t, true
			}
			return
		}
		if shown {
			fmt.Fprint(w, erase)
			shown = false
		}
		if p.Note != "" {
			termescape.Fprintf(w, "Warning: %s\n", p.Note)
		}
	}
}
