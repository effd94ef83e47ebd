package follow

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// ErrSilent means that the member sent nothing for the time given by [Silence].
var ErrSilent = clientinfo.ErrSilent

// A Stream is the client's end of one call. It starts no goroutines and does not reconnect.
type Stream struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	conn     musterpb.Registry_FollowClient
	watchdog *time.Timer // runs while Recv waits
	cluster  *Cluster
	// patientUntil is the time before which the member's silence does not end the stream.
	patientUntil time.Time

	sending sync.Mutex
}

// Open opens a stream, which lasts until ctx ends or Close is called. The member sends nothing
// before the first request. With the connection of an SDK client, a failed or silent member is
// avoided by the next call to Open.
func Open(ctx context.Context, conn grpc.ClientConnInterface) (*Stream, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	opened, err := musterpb.NewRegistryClient(conn).Follow(ctx)
	if err != nil {
		cancel(nil)
		return nil, err
	}
	s := &Stream{ctx: ctx, cancel: cancel, conn: opened}
	s.watchdog = time.AfterFunc(Silence, func() { cancel(ErrSilent) })
	s.watchdog.Stop()
	return s, nil
}

// Patience returns for how long a new stream should outlast its member's silence, if the given number
// of streams in a row have ended with [ErrSilent] before they were confirmed. The members are then
// likely to be overloaded, and each new stream adds to their work.
func Patience(silences int) time.Duration { return Silence << min(silences, 2) }

// Outlast keeps the member's silence from ending the stream for the given time. It must not be
// called concurrently with Recv.
func (s *Stream) Outlast(d time.Duration) { s.patientUntil = time.Now().Add(d) }

// Close ends the stream and interrupts Send and Recv. It may be called more than once.
func (s *Stream) Close() { s.cancel(nil) }

// Send sends a request. It is safe for concurrent use, and blocks only if the member does not read.
// If the stream has ended, Send returns nil and Recv reports the cause.
func (s *Stream) Send(r Request) error {
	s.sending.Lock()
	defer s.sending.Unlock()
	for _, b := range r.Encode() {
		if err := s.conn.Send(wrapperspb.Bytes(b)); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
	}
	return nil
}

// Recv returns the next frame once all of it has arrived. It must not be called concurrently. An
// error ends the stream. Its gRPC code is Unimplemented if the member lacks the method.
func (s *Stream) Recv() (Frame, error) {
	f, err := s.recv()
	if err != nil {
		s.Close()
		if errors.Is(context.Cause(s.ctx), ErrSilent) {
			err = ErrSilent
		}
		return Frame{}, err
	}
	return f, nil
}

func (s *Stream) recv() (Frame, error) {
	defer s.watchdog.Stop()
	var whole []byte
	for more := true; more; {
		began, limit := time.Now(), max(Silence, time.Until(s.patientUntil))
		s.watchdog.Reset(limit)
		m, err := s.conn.Recv()
		if err != nil {
			return Frame{}, err
		}
		if time.Since(began) > limit {
			return Frame{}, ErrSilent // the process was suspended, so the message may be old
		}
		piece := m.GetValue()
		switch {
		case len(piece) == 0 || piece[0] > Continued:
			return Frame{}, errors.New("follow: the member sent a malformed message")
		case len(whole)+len(piece) > MaxFrameBytes:
			return Frame{}, fmt.Errorf("follow: the member sent a frame of more than %d bytes", MaxFrameBytes)
		case whole == nil:
			whole = piece[1:]
		default:
			whole = append(whole, piece[1:]...)
		}
		more = piece[0] == Continued
	}
	f, err := DecodeFrame(whole)
	if err != nil {
		return f, fmt.Errorf("follow: the member sent a malformed frame: %w", err)
	}
	if f.Cluster != nil {
		s.cluster = f.Cluster
	}
	if f.Cluster = s.cluster; f.Cluster == nil {
		return f, errors.New("follow: the member's first frame does not describe its cluster")
	}
	return f, nil
}
