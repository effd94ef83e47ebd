package v3rpc

import (
	"context"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// streamSet holds the open streams, to be able to end them.
type streamSet struct {
	mu     sync.Mutex // guards the fields below
	open   map[uint64]openStream
	next   uint64
	closed error
}

type openStream struct {
	cancel        context.CancelCauseFunc
	requireLeader bool
	transport     breaker // set if the handler waits in RecvMsg itself
}

func (o openStream) end(reason error) {
	if o.cancel(reason); o.transport != nil {
		_ = o.transport.WriteStatus(status.Convert(reason))
	}
}

// breaker ends a stream from outside its handler, and so interrupts RecvMsg. grpc's own streams can, though no interface promises it.
type breaker interface{ WriteStatus(*status.Status) error }

// breakerOf is nil if the stream of ctx is none.
func breakerOf(ctx context.Context) breaker {
	b, _ := grpc.ServerTransportStreamFromContext(ctx).(breaker)
	return b
}

// add registers a stream and returns what removes it.
func (s *streamSet) add(o openStream) (remove func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed != nil {
		return nil, s.closed
	}
	if s.open == nil {
		s.open = map[uint64]openStream{}
	}
	id := s.next
	s.next++
	s.open[id] = o
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.open, id)
	}, nil
}

// endLeaderless cancels the streams of clients that insist on a leader.
func (s *streamSet) endLeaderless(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.open {
		if o.requireLeader {
			o.end(reason)
		}
	}
}

// close cancels all streams and refuses new ones.
func (s *streamSet) close(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = reason
	for _, o := range s.open {
		o.end(reason)
	}
}
