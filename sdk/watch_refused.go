package sdk

import (
	"context"
	"errors"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/protocol/refusal"
)

// admission is the state of one watch with regard to the server's limits.
type admission struct {
	pacer *refusal.Pacer
	// accepted is set from an acceptance until a refusal. Such a watch may guard a lock, so it resumes
	// without waiting behind refused ones.
	accepted bool
	since    time.Time // when the watch began to wait for room; zero if it does not wait
}

func (f *failover) newAdmission() admission {
	if f.cfg.Internal.InProcess { // its watches belong to different clients of the member
		return admission{pacer: new(refusal.Pacer)}
	}
	return admission{pacer: &f.refusals}
}

// awaitTurn waits until the watch may open a stream. If it has found no room for [refusal.Timeout],
// awaitTurn returns the error with which it ends.
func (a *admission) awaitTurn(ctx context.Context, c *Client, key []byte) error {
	if a.accepted || !a.pacer.Active() {
		return nil
	}
	if a.since.IsZero() {
		a.since = time.Now()
	}

	waiting, cancel := context.WithDeadline(ctx, a.since.Add(refusal.Timeout))
	defer cancel()
	reason := a.pacer.Wait(waiting, c.conn.userOf(ctx), c.conn.done)
	if reason == "" || waiting.Err() == nil || contextErr(ctx) != nil {
		return nil // opening the stream reports a closed client or an ended context
	}
	c.log.Warn("sdk: watch refused", "key", string(key), "because", reason)
	refused := status.Error(codes.FailedPrecondition, reason)
	return newError(ctx, pb.Watch_Watch_FullMethodName, "", refused, ErrWatchCanceled)
}

func (a *admission) noteAccepted(ctx context.Context, f *failover) {
	a.accepted, a.since = true, time.Time{}
	if a.pacer.Active() {
		a.pacer.MayHaveRoom(f.userOf(ctx))
	}
}

// noteEnd records the error of a stream, and reports whether it is the refusal of a limit.
func (a *admission) noteEnd(ctx context.Context, f *failover, err error) (refused bool) {
	reason := refusalReason(err)
	if reason == "" {
		a.since = time.Time{}
		return false
	}

	a.accepted = false
	if a.since.IsZero() {
		a.since = time.Now()
	}
	a.pacer.Refused(f.userOf(ctx), reason)
	return true
}

// userOf returns a string that differs between the users of one client, who have separate limits.
func (f *failover) userOf(ctx context.Context) string {
	if !f.OneUser() {
		token, _ := f.auth.token(ctx, f, nil) // opening the stream reports the error
		return token
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	return strings.Join(md.Get("token"), " ")
}

// refusalReason describes the limit that refused a watch. It returns "" for any other error.
func refusalReason(err error) string {
	text := status.Convert(err).Message()
	switch {
	case errors.Is(err, ErrTooManyRequests):
		return "watch refused: " + text + "; watch ranges instead of single keys, or use more connections"
	case errors.Is(err, ErrWatchCanceled) && refusal.IsLimit(text):
		return text
	}
	return ""
}
