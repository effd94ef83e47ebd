package pulse

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

type beatKey struct{}

// WantsBeats tells the connection whether the stream that it opens with ctx has a [Receiver].
func WantsBeats(ctx context.Context) bool { return ctx.Value(beatKey{}) != nil }

// A Receiver passes the stamps of one Watch stream to the client's Tracker. A nil Receiver does
// nothing.
type Receiver struct {
	tracker *Tracker
	binding *binding.Binding
	onBeat  func(rev int64)

	epoch *binding.Epoch // nil until the first stamp
	stamp Stamp
	// created is set once the stream has all the watchers that it will have.
	created bool
}

// NewReceiver returns the context with which to open a Watch stream on conn, and a receiver for
// that stream. The receiver is nil if onBeat is; see clientinfo.RequestOptions.
func NewReceiver(ctx context.Context, conn any, onBeat func(rev int64)) (context.Context, *Receiver) {
	if onBeat == nil {
		return ctx, nil
	}
	Of(conn).receivers.Add(1)
	ctx = metadata.AppendToOutgoingContext(context.WithValue(ctx, beatKey{}, true), Key, Version)
	return ctx, &Receiver{tracker: Of(conn), binding: binding.Of(conn), onBeat: onBeat}
}

// Receive must be called with each response before it is used. It reports whether the response must
// be skipped, because it says nothing about the watch's progress.
func (r *Receiver) Receive(resp *pb.WatchResponse) (skip bool) {
	if r == nil {
		return false
	}
	id, rev := resp.GetWatchId(), resp.GetHeader().GetRevision()
	r.created = r.created || resp.GetCreated()
	// A beat that precedes the watcher's creation does not cover the watcher's events.
	stamped, beat := false, id == BeatID && r.created
	if id == BeatID || id == NoticeID {
		var stamp Stamp
		if stamp, stamped = decodeStamp(resp.ProtoReflect().GetUnknown()); stamped {
			first := r.epoch == nil
			if first {
				r.epoch = r.binding.Current()
			}
			r.stamp = stamp
			r.tracker.record(r.epoch, stamp, first, beat)
		}
	}
	if r.epoch != nil {
		r.tracker.Cover(r.epoch, rev, r.stamp.AuthEnabled, r.stamp.AuthRevision)
	} else {
		r.tracker.streamEnded(false, nil) // the member has accepted the stream, but sends no beats
	}
	if stamped && beat {
		r.onBeat(rev)
	}
	return id == NoticeID || id == BeatID && !beat
}

// Close must be called when the stream has ended or could not be opened, with the reason.
func (r *Receiver) Close(err error) {
	if r == nil {
		return
	}
	if code := status.Code(err); code != codes.Unavailable && code != codes.DeadlineExceeded {
		err = nil // this is a refusal, or the client no longer listens
	}
	r.tracker.receivers.Add(-1)
	r.tracker.streamEnded(r.epoch != nil, err)
}

// maxKeepDelay is the longest interval at which Keep tries a cluster that sends no beats.
const maxKeepDelay = 5 * time.Minute

// Keep keeps the tracker of conn current until ctx ends. Whenever the client has no watch that
// asks for beats, Keep holds a stream without watchers for that purpose.
func Keep(ctx context.Context, conn grpc.ClientConnInterface) {
	tracker := Of(conn)
	backoff := retry.Jittered(Interval, maxKeepDelay)
	for backoff.Wait(ctx); ctx.Err() == nil; backoff.Wait(ctx) {
		if tracker.receivers.Load() > 0 || tracker.Silence() != nil || listen(clientinfo.Background(ctx, 0), conn) {
			backoff.Reset()
		}
	}
}

// listen holds a stream until it fails, falls silent or is no longer needed. It reports whether the
// member sent a stamp.
func listen(ctx context.Context, conn grpc.ClientConnInterface) bool {
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader))
	defer cancel()
	ctx, r := NewReceiver(ctx, conn, func(int64) {})
	defer r.Close(nil) // Keep waits long before its next attempt, so polls must find the end of an outage
	r.created = true
	silence := time.AfterFunc(Overdue, cancel)
	defer silence.Stop()
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	for err == nil && r.tracker.openStreams() <= 1 {
		var resp *pb.WatchResponse
		if resp, err = stream.Recv(); err == nil {
			r.Receive(resp)
			silence.Reset(clientinfo.MaxWait)
		}
	}
	return r.epoch != nil
}
