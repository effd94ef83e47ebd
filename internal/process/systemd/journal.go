package systemd

import (
	"cmp"
	"io"
	"os"
	"strings"

	"github.com/coreos/go-systemd/v22/journal"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// WithPriorities returns a writer that gives each line the priority of its log level, if w is the
// standard error and the journal reads it. Each write must be one line. A line without a level is
// an error.
func WithPriorities(w io.Writer) io.Writer {
	if connected, _ := journal.StderrIsJournalStream(); !connected || w != os.Stderr {
		return w
	}
	return priorityWriter{w}
}

type priorityWriter struct{ io.Writer }

// levelField matches the start of a line in either log format, where the level follows the time.
var levelField = lazyregexp.New(`^(?:\w+=\S+ level=|\{"ts":"[^"]*","level":")(\w+)`)

// prefixes holds the priorities below that of an error: see sd-daemon(3).
var prefixes = map[string]string{"debug": "<7>", "info": "<6>", "warn": "<4>"}

func (w priorityWriter) Write(line []byte) (int, error) {
	prefix := "<3>"
	if m := levelField.FindSubmatch(line); m != nil {
		prefix = cmp.Or(prefixes[strings.ToLower(string(m[1]))], prefix)
	}
	if _, err := w.Writer.Write(append([]byte(prefix), line...)); err != nil {
		return 0, err
	}
	return len(line), nil
}
