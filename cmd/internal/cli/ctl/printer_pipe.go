package ctl

import (
	"bytes"
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/pipeout"
)

// idleReaderTime is how long a run that ends by itself waits for a reader that takes nothing. Many
// programs wait for a command's exit before they read its output.
const idleReaderTime = 2 * time.Second

// A pipePrinter prints results that must not be acknowledged before the pipe's reader has them.
type pipePrinter struct {
	*pipeout.Writer
	g *globals
}

// openPipe returns nil unless standard output is a pipe whose reader can be observed. A run is
// finite if it ends after a number of results.
func (v *invocation) openPipe(finite bool) (*pipePrinter, error) {
	var timeout time.Duration
	if finite {
		timeout = idleReaderTime
	}
	w, err := pipeout.Open(v.out, timeout)
	if w == nil {
		return nil, err
	}
	return &pipePrinter{w, v.g}, nil
}

// print sends r as one record; see [pipeout.Writer.Send]. If r is nil, the record is empty. If the
// reader has gone, the error ends ctl silently, with the exit code that a shell shows for SIGPIPE.
// Callers treat [pipeout.ErrPartlyRead] as a failure, or else the value could repeat unnoticed forever.
func (p *pipePrinter) print(ctx context.Context, r result) error {
	var record bytes.Buffer
	if r != nil {
		if err := newText(&record, p.g.hex).print(p.g.format, r); err != nil {
			return err
		}
	}
	err := p.Send(ctx, record.Bytes())
	if errors.Is(err, pipeout.ErrClosed) {
		return signaled{syscall.SIGPIPE}
	}
	return err
}
