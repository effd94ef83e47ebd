package v3rpc

import (
	"context"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// streamSet tracks the open streams so that the server can end them.
type streamSet struct {
	mu     sync.Mutex // guards the fields below
	open   map[uint64]openStream
	next   uint64
	closed error
}

type openStream struct {
	cancel        context.CancelCauseFunc
	requireLeader bool
	transport     statusWriter // set if the handler blocks directly in RecvMsg
}

func (o openStream) end(reason error) {
	o.cancel(reason)
	if o.transport != nil {
		_ = o.transport.WriteStatus(status.Convert(reason))
	}
}

// A statusWriter can end a stream from outside its handler, which interrupts a blocked RecvMsg.
// gRPC's streams implement this interface, although gRPC does not promise that.
type statusWriter interface{ WriteStatus(*status.Status) error }

// statusWriterOf returns the stream of ctx as a statusWriter, or nil if it is not one.
func statusWriterOf(ctx context.Context) statusWriter {
	b, _ := grpc.ServerTransportStreamFromContext(ctx).(statusWriter)
	return b
}

// add registers a stream and returns a function that removes it.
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

// endLeaderless cancels all streams whose clients asked to be served only while there is a leader.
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
