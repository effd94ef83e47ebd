package source

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source/wire"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// A Batch holds the next entries of a member's log. A batch without entries is a heartbeat.
type Batch struct {
	Entries []archive.Entry
	// Applied is an index that the member has applied. It is above the last entry's index while the
	// stream is catching up.
	Applied uint64
	// Revision, MaxTime and Check describe the state after the entry at Applied.
	Revision, MaxTime int64
	Check             []byte // see [archive.Entry.Check]
	History           historyid.ID
	HasLeader         bool
}

// A Stream delivers the entries that a member applies, in order and without gaps.
type Stream struct {
	call    call
	first   *musterpb.BackupResponse // received by Follow, and not yet delivered
	last    uint64                   // index of the last entry delivered, or of the anchor
	partial []byte                   // the start of an entry whose rest has not arrived
	err     error
}

// Follow opens a stream of the entries after an anchor. With the zero anchor, the stream starts
// with the last non-empty entry that the member has applied; if its log holds none, the error is
// [ErrReleased]. The stream lasts until ctx ends, Close is called or Next fails.
func Follow(ctx context.Context, conn grpc.ClientConnInterface, after archive.Anchor) (*Stream, error) {
	c, err := open(ctx, musterpb.NewBackupClient(conn).Log, after)
	if err != nil {
		return nil, err
	}
	first, err := c.receive(after.Index)
	if err != nil {
		c.cancel()
		return nil, err
	}
	return &Stream{call: c, first: first, last: after.Index}, nil
}

// Next returns the next batch, which the caller may keep. A healthy member sends one at least each
// second. The error is [ErrReleased] if the member deleted the next entry before it could send it.
func (s *Stream) Next() (Batch, error) {
	for began := time.Now(); s.err == nil; {
		var b Batch
		if b, s.err = s.receive(); s.err != nil {
			s.Close()
		} else if len(b.Entries) > 0 || len(s.partial) == 0 || time.Since(began) > time.Second/2 {
			return b, nil
		}
	}
	return Batch{}, s.err
}

// Close ends the stream. It may be called concurrently with Next.
func (s *Stream) Close() { s.call.cancel() }

// receive returns the entries that the next response completes.
func (s *Stream) receive() (_ Batch, err error) {
	r := s.first
	if r != nil {
		s.first = nil
	} else if r, err = s.call.receive(s.last + 1); err != nil {
		return Batch{}, err
	}
	b := Batch{Applied: r.Applied, Revision: r.Revision, MaxTime: r.MaxTime, Check: r.Check, History: historyOf(r), HasLeader: r.HasLeader}
	if len(s.partial) == 0 {
		s.partial = r.Data
	} else {
		s.partial = append(s.partial, r.Data...)
	}
	for {
		e, n, err := wire.CutEntry(s.partial)
		switch {
		case err != nil:
			return Batch{}, fmt.Errorf("cannot decode the entry after %d: %w", s.last, err)
		case n == 0:
			return b, nil
		case s.last != 0 && e.Index != s.last+1:
			return Batch{}, fmt.Errorf("the member sent entry %d after entry %d", e.Index, s.last)
		}
		b.Entries, s.partial, s.last = append(b.Entries, e), s.partial[n:], e.Index
	}
}
