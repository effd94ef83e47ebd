// Package source reads a member's log and state for continuous backup. It is the client of the gRPC
// service musterpb.Backup, which every member serves, including learners and members without a
// quorum.
//
// [Follow] streams the entries that a member has applied, and [Base] copies its state. Both take an
// anchor, and fail with a [*Refusal] unless the member's log holds exactly that entry. A refusal
// concerns one member, so the connection should lead to one member. Other errors of the connection
// are returned unchanged.
//
// The caller must be root, or have the role [Role] and the permission to read every key. A stream
// ends when its caller loses that right, and when the caller stops reading for too long.
package source

import (
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source/wire"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// The reasons for a [Refusal], to be tested with errors.Is.
var (
	ErrBehind      = errors.New("the member has not applied the entry yet")
	ErrReleased    = errors.New("the member's log starts after the entry")
	ErrDiverged    = errors.New("the member's log has another entry at that index")
	ErrUnsupported = errors.New("the endpoint does not support continuous backup: it is an agent, or runs etcd or an older Muster release; upgrade the members, and use their endpoints")
)

// A Refusal reports that a member cannot continue from an entry.
type Refusal struct {
	Reason error  // ErrBehind, ErrReleased, ErrDiverged or ErrUnsupported
	Index  uint64 // of the entry; 0 for the zero anchor
	// History and Applied describe the member. They are zero if the reason is ErrUnsupported.
	History historyid.ID
	Applied uint64
}

func (r *Refusal) Error() string {
	switch {
	case errors.Is(r.Reason, ErrUnsupported):
		return r.Reason.Error()
	case r.Index == 0:
		return "the member's log holds no command yet: try another member, or try again later"
	}
	return fmt.Sprintf("log entry %d: %v (its applied index is %d)", r.Index, r.Reason, r.Applied)
}

func (r *Refusal) Unwrap() error { return r.Reason }

// A call is an open stream of either method.
type call struct {
	stream grpc.ClientStream
	cancel context.CancelFunc
}

func open(ctx context.Context, conn grpc.ClientConnInterface, method string, a archive.Anchor) (call, error) {
	ctx, cancel := context.WithCancel(ctx)
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{StreamName: method, ServerStreams: true}, "/"+wire.Service+"/"+method)
	if err == nil {
		request := new(emptypb.Empty)
		request.ProtoReflect().SetUnknown(wire.EncodeRequest(a))
		// After io.EOF, RecvMsg returns the reason why the stream ended.
		if err = stream.SendMsg(request); err == nil || errors.Is(err, io.EOF) {
			err = stream.CloseSend()
		}
	}
	if err != nil {
		cancel()
		return call{}, err
	}
	return call{stream, cancel}, nil
}

// receive returns the next response. A refusal is reported as an error about the entry at index.
func (c call) receive(index uint64) (wire.Response, error) {
	var message emptypb.Empty
	switch err := c.stream.RecvMsg(&message); {
	case errors.Is(err, io.EOF):
		return wire.Response{}, fmt.Errorf("the member ended the stream: %w", io.ErrUnexpectedEOF)
	case status.Code(err) == codes.Unimplemented:
		return wire.Response{}, &Refusal{Reason: ErrUnsupported, Index: index}
	case err != nil:
		return wire.Response{}, err
	}
	r, err := wire.DecodeResponse(message.ProtoReflect().GetUnknown())
	if err != nil {
		return r, fmt.Errorf("cannot decode the member's response: %w", err)
	}
	refusal := Refusal{Index: index, History: r.History, Applied: r.Applied}
	switch r.Refusal {
	case 0:
		return r, nil
	case wire.Behind:
		refusal.Reason = ErrBehind
	case wire.Released:
		refusal.Reason = ErrReleased
	case wire.Diverged:
		refusal.Reason = ErrDiverged
	default:
		return r, fmt.Errorf("the member refused for the unknown reason %d: use the same release as the members", r.Refusal)
	}
	return r, new(refusal)
}
