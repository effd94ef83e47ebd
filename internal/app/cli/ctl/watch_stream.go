package ctl

import (
	"context"
	"errors"
	"io"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/base/termescape"
)

// A watchStream multiplexes watches on one gRPC stream, and resumes them if the stream breaks. The
// SDK uses one stream per watch, but the interactive "progress" command needs all watches on the
// same stream.
//
// The goroutine that calls run owns all state. Other goroutines send it requests over a channel.
type watchStream struct {
	client   pb.WatchClient
	warnings io.Writer
	requests chan *watch // new watches; a nil value requests a progress notification
	watches  []*watch    // indexed by watch ID minus 1; a canceled watch is nil
}

// A watch is one watch on a watchStream.
//
// Invariant: all events below create.StartRevision have been delivered, and none at or above it.
// Without --rev, StartRevision is 0 until the watch is created.
type watch struct {
	create *pb.WatchCreateRequest
	exec   []string
}

func newWatchStream(conn grpc.ClientConnInterface, warnings io.Writer) *watchStream {
	return &watchStream{client: pb.NewWatchClient(conn), warnings: warnings, requests: make(chan *watch, 1)}
}

// add starts a watch.
func (s *watchStream) add(ctx context.Context, w *watch) {
	select {
	case s.requests <- w:
	case <-ctx.Done():
	}
}

// progress requests a progress notification for all watches.
func (s *watchStream) progress(ctx context.Context) { s.add(ctx, nil) }

// A watchHandler handles a watch's events, progress notifications and cancellation.
type watchHandler func(context.Context, *watch, *pb.WatchResponse) error

// run watches until ctx is done, fn fails or the server returns a permanent error.
func (s *watchStream) run(ctx context.Context, fn watchHandler) error {
	warned := false
	for {
		responded, err := s.runOnce(ctx, fn)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if !isRetryable(err) {
			return err
		}
		if responded {
			warned = false
		}
		if !warned {
			termescape.Fprintf(s.warnings, "Warning: the watch is disconnected: %s%s; trying again\n", message(err), lastCause(err.Error()))
			warned = true
		}
		retry.Sleep(ctx, retryInterval)
	}
}

// isRetryable reports whether a stream that failed with err should be reopened.
func isRetryable(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Internal, codes.ResourceExhausted:
		return true
	}
	return false
}

// runOnce runs the watches on one stream until the stream breaks. It also reports whether the
// server sent any response.
func (s *watchStream) runOnce(ctx context.Context, fn watchHandler) (responded bool, err error) {
	streaming, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := s.client.Watch(streaming)
	if err != nil {
		return false, err
	}
	for i, w := range s.watches {
		if w != nil {
			s.create(stream, i)
		}
	}
	responses, failed := make(chan *pb.WatchResponse), make(chan error, 1)
	go receive(streaming, stream, responses, failed)
	for {
		select {
		case w := <-s.requests:
			if w == nil {
				send(stream, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
				continue
			}
			s.watches = append(s.watches, w)
			s.create(stream, len(s.watches)-1)
		case resp := <-responses:
			responded = true
			if err := s.dispatch(ctx, resp, fn); err != nil {
				return responded, err
			}
		case err := <-failed:
			return responded, err
		case <-ctx.Done():
			return responded, ctx.Err()
		}
	}
}

// receive forwards responses until the stream fails or ctx is done.
func receive(ctx context.Context, stream pb.Watch_WatchClient, responses chan<- *pb.WatchResponse, failed chan<- error) {
	for {
		resp, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			err = status.Error(codes.Unavailable, "the member has closed the stream")
		}
		if err != nil {
			failed <- err
			return
		}
		select {
		case responses <- resp:
		case <-ctx.Done():
			return
		}
	}
}

func (s *watchStream) create(stream pb.Watch_WatchClient, i int) {
	s.watches[i].create.WatchId = int64(i + 1)
	send(stream, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: s.watches[i].create}})
}

// send sends a request. It ignores errors, because the stream's Recv method returns the reason for
// a failure.
func send(stream pb.Watch_WatchClient, req *pb.WatchRequest) { _ = stream.Send(req) }

// dispatch updates the watches that resp belongs to and passes it to fn.
func (s *watchStream) dispatch(ctx context.Context, resp *pb.WatchResponse, fn watchHandler) error {
	rev := resp.GetHeader().GetRevision()
	if resp.GetWatchId() < 0 && !resp.GetCanceled() {
		// The response to a progress request applies to every watch.
		for _, w := range s.watches {
			if w == nil {
				continue
			}
			w.create.StartRevision = max(w.create.StartRevision, rev+1)
			if err := fn(ctx, w, resp); err != nil {
				return err
			}
		}
		return nil
	}
	w, i := s.find(resp)
	if w == nil {
		return nil
	}
	switch {
	case resp.GetCanceled():
		if strings.Contains(resp.GetCancelReason(), "no leader") {
			return status.Error(codes.Unavailable, "etcdserver: no leader")
		}
		s.watches[i] = nil
	case resp.GetCreated():
		if w.create.GetStartRevision() == 0 {
			w.create.StartRevision = rev + 1
		}
		return nil
	case len(resp.GetEvents()) == 0:
		w.create.StartRevision = max(w.create.StartRevision, rev+1)
	default:
		events := resp.GetEvents()
		// Drop events that this watch has already delivered.
		for len(events) > 0 && events[0].GetKv().GetModRevision() < w.create.GetStartRevision() {
			events = events[1:]
		}
		if len(events) == 0 {
			return nil
		}
		resp.Events = events
		w.create.StartRevision = events[len(events)-1].GetKv().GetModRevision() + 1
	}
	return fn(ctx, w, resp)
}

// find returns the watch that resp belongs to, and its index. The server reports a failed creation
// with the watch ID -1. Such a response belongs to the most recent watch.
func (s *watchStream) find(resp *pb.WatchResponse) (*watch, int) {
	i := int(resp.GetWatchId()) - 1
	if i < 0 {
		i = len(s.watches) - 1
	}
	if i < 0 || i >= len(s.watches) {
		return nil, 0
	}
	return s.watches[i], i
}
