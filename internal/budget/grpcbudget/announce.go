package grpcbudget

import (
	"context"
	"fmt"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/budget"
)

// A gRPC client learns the size of a message only by receiving it. So a client with a budget may
// ask a member to announce sizes, and find room first. Older members ignore the request.

const (
	// sizeKey is the metadata that asks for announcements, and the header with a reply's size.
	sizeKey = "muster-size"
	// smallKey is the metadata that asks not to execute a write whose reply may be large.
	smallKey  = "muster-small-reply"
	needsRoom = "etcdserver: the write was not executed: its reply needs room for %d bytes"
	// AnnouncementID is the watch ID of a response that precedes a large one. Its compact revision
	// is the size of that response, and its header has the revision before the first event.
	AnnouncementID = -2
	// AnnounceFrom is the size above which a watch response is announced. A smaller one fits the
	// stream's window, and arrives in any case.
	AnnounceFrom = streamWindow
)

// AskForSizes returns a context whose calls ask for announcements.
func AskForSizes(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, sizeKey, "1")
}

// WantsSizes reports whether the client of a call has asked for announcements.
func WantsSizes(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, sizeKey)) > 0
}

// AnnounceReply puts the size of a large reply into the call's header, if the client has asked.
func AnnounceReply(ctx context.Context, size int) {
	if size > budget.Small && WantsSizes(ctx) {
		_ = grpc.SetHeader(ctx, metadata.Pairs(sizeKey, strconv.Itoa(size))) // fails only if the call has ended
	}
}

// AnnouncedSize returns the size that AnnounceReply has put into header, or 0.
func AnnouncedSize(header metadata.MD) int {
	for _, text := range header.Get(sizeKey) {
		if size, err := strconv.Atoi(text); err == nil && size > 0 {
			return size
		}
	}
	return 0
}

// AskForSmallReply returns a context for a write that a member refuses if it expects a large reply.
// See RoomNeeded.
func AskForSmallReply(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, smallKey, "1")
}

// CheckReply returns the refusal for a write with a reply of about size bytes, if that is large and
// the client has asked for a small one. Its code is not one that monitoring counts as a failure.
func CheckReply(ctx context.Context, size int) error {
	if size > budget.Small && len(metadata.ValueFromIncomingContext(ctx, smallKey)) > 0 {
		return status.Errorf(codes.FailedPrecondition, needsRoom, size)
	}
	return nil
}

// RoomNeeded returns the size in an error of CheckReply, or 0 for any other error.
func RoomNeeded(err error) (size int) {
	if s := status.Convert(err); s.Code() == codes.FailedPrecondition {
		_, _ = fmt.Sscanf(s.Message(), needsRoom, &size) // leaves 0
	}
	return size
}
