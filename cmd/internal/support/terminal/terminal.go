// Package terminal detects terminals, names their user, and reports the progress of slow commands.
package terminal

import (
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"
)

// Is reports whether a reader or writer is a terminal.
func Is(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// A Progress reports the progress of slow work. On a terminal it redraws one line twice a second;
// elsewhere it prints a line periodically.
type Progress struct {
	w          io.Writer
	interval   time.Duration
	erase, end string // printed around each report
	last       time.Time
	shown      bool
}

// NewProgress returns a Progress that writes to w. The interval applies if w is not a terminal.
func NewProgress(w io.Writer, isTerminal bool, interval time.Duration) *Progress {
	if isTerminal {
		return &Progress{w: w, interval: time.Second / 2, erase: "\r\x1b[K", last: time.Now()}
	}
	return &Progress{w: w, interval: interval, end: "\n", last: time.Now()}
}

// Due reports whether it is time for a report. Work that ends within one interval gets none.
func (p *Progress) Due() bool { return time.Since(p.last) >= p.interval }

// Show prints a report.
func (p *Progress) Show(format string, args ...any) {
	fmt.Fprint(p.w, p.erase+fmt.Sprintf(format, args...)+p.end)
	p.last, p.shown = time.Now(), true
}

// Clear erases the last report from a terminal.
func (p *Progress) Clear() {
	if p.shown {
		fmt.Fprint(p.w, p.erase)
		p.shown = false
	}
}
