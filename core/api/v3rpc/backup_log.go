package v3rpc

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source/wire"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

const (
	// logInterval is how often a Log stream looks for new entries. Polling keeps the streams out of
	// the applier's path, and lets many entries share one read and one message.
	logInterval = 200 * time.Millisecond
	// heartbeatTicks is the number of intervals after which an idle stream sends a heartbeat.
	heartbeatTicks = 4
	// logBuffers is the memory that a Log stream uses while it sends entries: the reader's buffer,
	// the chunk that is being filled, and two messages.
	logBuffers = wal.ReaderMemory + 3*backupChunk
)

var logChunks = sync.Pool{New: func() any { return new([backupChunk]byte) }}

// serveLog sends the entries after an anchor as they are applied. It reads them from disk and keeps
// no view, so a slow client costs only logBuffers.
func (b *backupServer) serveLog(s backupStream, after archive.Anchor) error {
	ctx := s.Context()
	r, sent, err := b.openLog(ctx, after)
	if err != nil {
		return err
	}
	ticker := time.NewTicker(logInterval)
	defer ticker.Stop()
	for idle := heartbeatTicks; ; idle++ {
		if view := b.describe(b.node.View()); view.Applied > sent || idle >= heartbeatTicks {
			if err := sendEntries(s, r, view); err != nil {
				return err
			}
			sent, idle = view.Applied, 0
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker.C:
		}
	}
}

// openLog returns the reader for a stream, and the index before the stream's first entry.
func (b *backupServer) openLog(ctx context.Context, after archive.Anchor) (_ *wal.Reader, before uint64, _ error) {
	leave, err := b.scanTurn(ctx)
	if err != nil {
		return nil, 0, err
	}
	defer leave()
	applied := b.node.View().Index
	if after.Index != 0 {
		r, err := b.readAfter(after, applied)
		return r, after.Index, err
	}
	// Each election adds only one empty entry, so this search is short.
	for i := applied; i > 0; i-- {
		r := b.readLog(i)
		h, err := r.Next(applied)
		r.Pause()
		if err != nil || h.Size > 0 {
			return b.readLog(i), i - 1, err
		}
	}
	return nil, 0, wal.ErrReleased
}

// sendEntries sends the entries up to view.Applied, or a heartbeat if there are none. Each message
// repeats the fields of view. Memory is reserved even for a heartbeat, because only a stream that
// holds a reservation is ended when its client stops reading.
func sendEntries(s backupStream, r *wal.Reader, view *musterpb.BackupResponse) error {
	if sender := senderOf(s.Context()); sender != nil {
		if err := sender.Reserve(s.Context(), logBuffers); err != nil {
			return budgetStatus(err)
		}
		defer sender.Release()
	}
	defer r.Pause()
	chunk := logChunks.Get().(*[backupChunk]byte)
	defer logChunks.Put(chunk)
	view.Data = chunk[:0]
	// makeRoom sends the chunk unless it has n free bytes.
	makeRoom := func(n int) (err error) {
		if len(view.Data)+n > backupChunk {
			err, view.Data = s.Send(view), chunk[:0]
		}
		return err
	}
	for {
		h, err := r.Next(view.Applied)
		if errors.Is(err, io.EOF) {
			return s.Send(view)
		}
		if err != nil {
			return err
		}
		if err := makeRoom(wire.MaxEntryHeader); err != nil {
			return err
		}
		view.Data = wire.AppendEntryHeader(view.Data, h.Index, h.Term, uint8(h.Type), h.Size)
		for left := h.Size; left > 0; {
			if err := makeRoom(1); err != nil {
				return err
			}
			n, err := r.Read(chunk[len(view.Data):])
			if err != nil {
				return err
			}
			view.Data, left = chunk[:len(view.Data)+n], left-int64(n)
		}
	}
}
