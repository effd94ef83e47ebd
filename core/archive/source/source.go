// Package source, which may change in any release, reads a member's log and state for continuous
// backup. It is the client of the gRPC service musterpb.Backup, which every member serves,
// including learners and members without a quorum.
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

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// The reasons for a [Refusal], to be tested with errors.Is.
var (
	ErrBehind      = errors.New("the member has not applied the entry yet")
	ErrReleased    = errors.New("the member's log starts after the entry")
	ErrDiverged    = errors.New("the member's log has another entry at that index")
	ErrUnsupported = errors.New("the endpoint does not support continuous backup: " +
		"it is an agent or etcd; use the endpoints of Muster's members")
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
	stream responses
	cancel context.CancelFunc
}

type responses = grpc.ServerStreamingClient[musterpb.BackupResponse]

// A method is a method of the service's client.
type method func(context.Context, *musterpb.BackupRequest, ...grpc.CallOption) (responses, error)

func open(ctx context.Context, m method, a archive.Anchor) (call, error) {
	ctx, cancel := context.WithCancel(ctx)
	stream, err := m(ctx, &musterpb.BackupRequest{Index: a.Index, Digest: a.Digest[:]})
	if err != nil {
		cancel()
		return call{}, err
	}
	return call{stream, cancel}, nil
}

// receive returns the next response. A refusal is reported as an error about the entry at index.
func (c call) receive(index uint64) (*musterpb.BackupResponse, error) {
	r, err := c.stream.Recv()
	switch {
	case errors.Is(err, io.EOF):
		return nil, fmt.Errorf("the member ended the stream: %w", io.ErrUnexpectedEOF)
	case status.Code(err) == codes.Unimplemented:
		return nil, &Refusal{Reason: ErrUnsupported, Index: index}
	case err != nil:
		return nil, err
	}
	refusal := Refusal{Index: index, History: historyOf(r), Applied: r.Applied}
	switch r.Refusal {
	case musterpb.BackupResponse_NONE:
		return r, nil
	case musterpb.BackupResponse_BEHIND:
		refusal.Reason = ErrBehind
	case musterpb.BackupResponse_RELEASED:
		refusal.Reason = ErrReleased
	case musterpb.BackupResponse_DIVERGED:
		refusal.Reason = ErrDiverged
	default:
		return nil, fmt.Errorf("the member refused for the unknown reason %d: use the same release as the members", r.Refusal)
	}
	return nil, new(refusal)
}

func historyOf(r *musterpb.BackupResponse) historyid.ID {
	return historyid.ID{Lineage: r.Lineage, History: r.History}
}
