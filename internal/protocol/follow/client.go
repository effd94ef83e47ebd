package follow

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// ErrSilent means that the member sent nothing for [clientinfo.MaxWait].
var ErrSilent = clientinfo.ErrSilent

// A Stream is the client's end of one call. It starts no goroutines and does not reconnect.
type Stream struct {
	ctx      context.Context
	cancel   context.CancelCauseFunc
	conn     musterpb.Registry_FollowClient
	watchdog *time.Timer // runs while Recv waits
	cluster  *Cluster
	// awake fires when Recv has waited for Silence, and stores the time in woke.
	awake *time.Timer
	woke  atomic.Pointer[time.Time]

	sending sync.Mutex
}

// Open opens a stream, which lasts until ctx ends or Close is called. The member sends nothing
// before the first request. With the connection of an SDK client, a failed or silent member is
// avoided by the next call to Open.
func Open(ctx context.Context, conn grpc.ClientConnInterface) (*Stream, error) {
	ctx, cancel := context.WithCancelCause(clientinfo.Background(ctx, 0))
	opened, err := musterpb.NewRegistryClient(conn).Follow(ctx)
	if err != nil {
		cancel(nil)
		return nil, err
	}
	s := &Stream{ctx: ctx, cancel: cancel, conn: opened}
	s.watchdog = time.AfterFunc(clientinfo.MaxWait, func() { cancel(ErrSilent) })
	s.watchdog.Stop()
	s.awake = time.AfterFunc(Silence, func() { s.woke.Store(new(time.Now())) })
	s.awake.Stop()
	return s, nil
}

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

// wasSuspended reports whether a long wait was due to this process, and not to a slow member.
func (s *Stream) wasSuspended(began time.Time) bool {
	const slack = time.Second
	waited, woke := time.Since(began), s.woke.Load()
	onTime := woke != nil && (woke.Sub(began)-Silence).Abs() < slack
	return waited > clientinfo.MaxWait || (waited > Silence+slack && !onTime)
}

func (s *Stream) recv() (Frame, error) {
	defer s.watchdog.Stop()
	defer s.awake.Stop()
	var whole []byte
	for more := true; more; {
		began := time.Now()
		s.watchdog.Reset(clientinfo.MaxWait)
		s.awake.Reset(Silence)
		m, err := s.conn.Recv()
		if err != nil {
			return Frame{}, err
		}
		if s.wasSuspended(began) {
			return Frame{}, ErrSilent // the message may be old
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
