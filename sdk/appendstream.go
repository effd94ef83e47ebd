package sdk

import (
	"errors"
	"io"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// appendStream is a stream of musterpb.Sequence/Append, whose caller alternates between SendMsg and
// RecvMsg. A receive error says what became of the unanswered request: it matches ErrUnknownOutcome if
// the request may have been executed, and ErrUnavailable if it was not and another stream may serve
// it. Any other error is a refusal.
type appendStream struct {
	*stream
	unanswered *musterpb.AppendRequest
	sent       bool
}

func (s *appendStream) SendMsg(msg any) error {
	err := s.stream.SendMsg(msg)
	s.unanswered, _ = msg.(*musterpb.AppendRequest)
	s.sent = !errors.Is(err, io.EOF) // otherwise the stream had already ended
	return err
}

func (s *appendStream) RecvMsg(msg any) error {
	request := s.unanswered
	s.unanswered = nil
	err := s.receive(msg)
	if err == nil {
		return nil
	} else if errors.Is(err, io.EOF) {
		err = status.Error(codes.Unavailable, "the stream ended without a reply")
	}

	var kinds []error
	switch classify(err, s.sent, len(request.GetValues()) == 0) {
	case unknown:
		if !s.f.isOversized(request, err) {
			kinds = append(kinds, ErrUnknownOutcome)
		}
	case tryNext:
		kinds = append(kinds, ErrUnavailable)
	case reauthenticate:
		if relayed.RacedWithChange(s.token, err) || s.f.canRenewToken(s.ctx, s.token) {
			kinds = append(kinds, ErrUnavailable)
		} else {
			kinds = append(kinds, ErrUnauthenticated)
		}
	}
	e := newError(s.ctx, s.method, s.m.name, err, kinds...)
	s.f.finder.noteDenial(s.ctx, e)
	return s.f.explainDenial(e, request)
}
