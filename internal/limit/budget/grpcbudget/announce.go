package grpcbudget

import (
	"context"
	"fmt"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/limit/budget"
)

// A gRPC client normally learns the size of a message only by receiving it. A client with a memory
// budget needs to reserve the memory before that, so it can ask a member to announce sizes in
// advance. etcd ignores this request.

const (
	// sizeKey is the metadata key that requests announcements, and the header that carries a
	// reply's size.
	sizeKey = "muster-size"
	// smallKey is the metadata key that makes a member reject a write whose reply may be large.
	smallKey  = "muster-small-reply"
	needsRoom = "etcdserver: the write was not executed: its reply needs room for %d bytes"
	// AnnouncementID is the watch ID that identifies an announcement. An announcement is a small
	// watch response that is sent ahead of a large response. Its CompactRevision field holds the
	// size of the large response. Its header holds the revision just before the large response's
	// first event.
	AnnouncementID = -2
	// AnnounceFrom is the size in bytes above which the size of a watch response is announced in
	// advance. A smaller response fits in the stream's flow-control window, so it arrives whether
	// or not the client reads it.
	AnnounceFrom = streamWindow
)

// AskForSizes returns a context whose calls request size announcements.
func AskForSizes(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, sizeKey, "1")
}

// WantsSizes reports whether the client of a call has requested size announcements.
func WantsSizes(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, sizeKey)) > 0
}

// AnnounceReply puts the size of a large reply into the call's header, if the client requested size
// announcements.
func AnnounceReply(ctx context.Context, size int) {
	if size > budget.Small && WantsSizes(ctx) {
		// SetHeader fails only if the call has ended.
		_ = grpc.SetHeader(ctx, metadata.Pairs(sizeKey, strconv.Itoa(size)))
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

// AskForSmallReply returns a context for a write request. With this context, a member refuses the
// write if it expects the reply to be large; see RoomNeeded.
func AskForSmallReply(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, smallKey, "1")
}

// CheckReply returns an error if the client requested a small reply and the expected size is large.
// The error has the code FailedPrecondition, which monitoring does not count as a server failure.
func CheckReply(ctx context.Context, size int) error {
	if size > budget.Small && len(metadata.ValueFromIncomingContext(ctx, smallKey)) > 0 {
		return status.Errorf(codes.FailedPrecondition, needsRoom, size)
	}
	return nil
}

// RoomNeeded returns the reply size stated in an error from CheckReply, or 0 for any other error.
func RoomNeeded(err error) (size int) {
	if s := status.Convert(err); s.Code() == codes.FailedPrecondition {
		_, _ = fmt.Sscanf(s.Message(), needsRoom, &size) // size stays 0 on failure
	}
	return size
}
