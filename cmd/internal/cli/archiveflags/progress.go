package archiveflags

import (
	"io"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// Progress returns a function that prints a replay's notes, and its progress if it is slow. On a
// terminal it redraws one line; elsewhere it prints a line periodically.
func Progress(w io.Writer) func(replay.Progress) { return progress(w, terminal.Is(w)) }

func progress(w io.Writer, isTerminal bool) func(replay.Progress) {
	line := terminal.NewProgress(w, isTerminal, 5*time.Second)
	return func(p replay.Progress) {
		switch {
		case p.Note != "":
			line.Clear()
			termescape.Fprintf(w, "Warning: %s\n", p.Note)
		case p.Finished:
			line.Clear()
		case line.Due():
			line.Show("Replaying the archive: %s of %s", phrase.Bytes(p.Done), phrase.Bytes(p.Total))
		}
	}
}
