package grpcbudget

import (
	"context"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/budget"
)

// A gRPC client learns the size of a message only by receiving it. So a client with a budget may
// ask a member to announce sizes, and find room first. Older members ignore the request.

const (
	// sizeKey is the metadata that asks for announcements, and the header with a reply's size.
	sizeKey = "muster-size"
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
