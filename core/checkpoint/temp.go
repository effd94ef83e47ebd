package checkpoint

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/files/vfs"
)

// syncChunkSize is the number of bytes written between syncs. It is small, so that syncs of the WAL
// never wait long behind a checkpoint.
const syncChunkSize = 1 << 20

// writeTemp creates a file, fills it by calling write, and syncs it. size is a hint.
func (d *Dir) writeTemp(ctx context.Context, name string, size int64, pace Pace, write func(io.Writer) error) error {
	f, err := d.cfg.FS.OpenFile(d.path(name), os.O_RDWR|os.O_CREATE|os.O_TRUNC, vfs.FilePerm)
	if err != nil {
		return wrapNoSpace(err)
	}
	w := &pacedWriter{ctx: ctx, cfg: &d.cfg, f: f, pace: pace, buf: make([]byte, 0, min(size, syncChunkSize))}
	err = write(w)
	if err == nil {
		err = w.flush()
	}
	return wrapNoSpace(errors.Join(err, f.Close()))
}

// wrapNoSpace wraps a disk-full error in ErrNoSpace.
func wrapNoSpace(err error) error {
	if vfs.IsFull(err) {
		return fmt.Errorf("%w: %w", ErrNoSpace, err)
	}
	return err
}

// pacedWriter writes and syncs a file piece by piece.
type pacedWriter struct {
	ctx  context.Context // context of the enclosing Save or Install
	cfg  *Config
	f    vfs.File
	pace Pace
	buf  []byte
}

func (w *pacedWriter) Write(b []byte) (int, error) {
	total := len(b)
	for len(b) > 0 {
		n := min(len(b), syncChunkSize-len(w.buf))
		w.buf = append(w.buf, b[:n]...)
		b = b[n:]
		if len(w.buf) == syncChunkSize {
			if err := w.flush(); err != nil {
				return total - len(b), err
			}
		}
	}
	return total, nil
}

func (w *pacedWriter) flush() error {
	if w.ctx.Err() != nil {
		return context.Cause(w.ctx)
	}
	if len(w.buf) == 0 {
		return nil
	}
	n, err := w.f.Write(w.buf)
	if err != nil {
		return err
	}
	start := w.cfg.Now()
	if simbug.On(simbug.CheckpointUnsynced) {
		w.buf = w.buf[:0]
		return nil
	}
	if err := w.f.Sync(); err != nil {
		return err
	}
	w.cfg.OnSync(w.cfg.Now().Sub(start))
	w.buf = w.buf[:0]
	if w.pace != nil {
		return w.pace(w.ctx, n)
	}
	return nil
}
