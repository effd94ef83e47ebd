package sdk

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/pulse"
)

// Lease is a granted lease. TTL is in whole seconds and may be longer than requested.
type Lease struct {
	ID  int64
	TTL time.Duration
}

// LeaseInfo is the current state of a lease.
type LeaseInfo struct {
	ID        int64
	Remaining time.Duration
	Granted   time.Duration
	Keys      []string // set only if requested
}

// Grant creates a lease that expires after ttl unless it is kept alive. The TTL is rounded up to
// whole seconds. If Grant returns [ErrUnknownOutcome], the lease may exist, so the client revokes
// it in the background. It does not do so if the caller chose the ID with [WithLeaseID].
func (c *Client) Grant(ctx context.Context, ttl time.Duration, opts ...Option) (Lease, error) {
	r, err := newRequest(onGrant, "", nil, opts)
	if err != nil {
		return Lease{}, err
	}
	id := r.lease
	if id == 0 {
		id = newLeaseID()
	}
	resp, err := pb.NewLeaseClient(c.conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: saturate.Seconds(ttl), ID: id})
	if r.lease == 0 && errors.Is(err, ErrUnknownOutcome) {
		c.revoker.add(revocation{id: id, unconfirmed: true})
	}
	if r.lease == 0 && errors.Is(err, ErrPermissionDenied) && strings.Contains(err.Error(), string(keyspace.ErrChosenID)) {
		// Members choose the IDs of an enrolled agent's leases. If this reply is lost, the lease
		// is left to expire.
		resp, err = pb.NewLeaseClient(c.conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: saturate.Seconds(ttl)})
	}
	if err != nil {
		return Lease{}, err
	}
	c.conn.noteLease(ctx, resp.GetTTL())
	return Lease{ID: resp.GetID(), TTL: time.Duration(resp.GetTTL()) * time.Second}, nil
}

// newLeaseID returns a random lease ID. The client chooses the ID itself, so that it can repeat or
// revoke a grant whose reply was lost.
func newLeaseID() int64 { return keyspace.LongLeaseID(rand.Int64N(1 << 62)) }

// Revoke ends a lease and deletes its keys. It returns [ErrLeaseNotFound] if the lease does not
// exist.
func (c *Client) Revoke(ctx context.Context, id int64) error {
	_, err := pb.NewLeaseClient(c.conn).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})
	return err
}

// KeepAliveOnce renews a lease once, retrying transient failures until the deadline. It returns
// [ErrLeaseNotFound] if the lease does not exist. It is always safe to repeat.
func (c *Client) KeepAliveOnce(ctx context.Context, id int64) (Lease, error) {
	ctx, cancel := c.conn.withDefaultTimeout(ctx)
	defer cancel()
	search, endSearch := c.conn.withSearchTimeout(ctx)
	defer endSearch()
	for attempt := 0; ; attempt++ {
		l, err := c.keepAlive(ctx, id)
		if err == nil || ctx.Err() != nil || !c.conn.canReopen(ctx, err) {
			return l, err
		}
		if !c.conn.backoff(search, attempt) {
			return Lease{}, err
		}
	}
}

// keepAlive sends one renewal to one member. A new stream per renewal costs more than a long-lived
// one, but holds no resources between renewals and always goes to a working member. A client with
// many sessions batches their renewals instead; see renewer. For agents, see keptStream.
func (c *Client) keepAlive(ctx context.Context, id int64) (Lease, error) {
	renew := c.conn.renewOnNewStream
	if _, audited := pulse.Audited(ctx); audited && c.conn.pulse.Patient() {
		renew = c.conn.renewOnKeptStream
	}
	ctx, cancel := c.conn.withAttemptTimeout(ctx)
	defer cancel()
	resp, err := renew(ctx, id)
	if err != nil {
		return Lease{}, err
	}
	if resp.GetTTL() <= 0 {
		return Lease{}, newError(ctx, pb.Lease_LeaseKeepAlive_FullMethodName, "",
			status.Error(codes.NotFound, "etcdserver: requested lease not found"))
	}
	c.conn.noteLease(ctx, resp.GetTTL())
	return Lease{ID: resp.GetID(), TTL: time.Duration(resp.GetTTL()) * time.Second}, nil
}

func (f *failover) renewOnNewStream(ctx context.Context, id int64) (*pb.LeaseKeepAliveResponse, error) {
	stream, err := pb.NewLeaseClient(f).LeaseKeepAlive(pulse.AskAudit(ctx))
	if err != nil {
		return nil, err
	}
	// If Send fails, Recv returns the cause.
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: id}); err == nil {
		_ = stream.CloseSend()
	}
	resp, err := stream.Recv()
	if err == nil {
		pulse.ReceiveAudit(ctx, resp)
	}
	return resp, err
}

// TimeToLive returns the remaining time of a lease and, if withKeys is set, its keys. It returns
// [ErrLeaseNotFound] if the lease does not exist.
func (c *Client) TimeToLive(ctx context.Context, id int64, withKeys bool) (LeaseInfo, error) {
	resp, err := pb.NewLeaseClient(c.conn).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: withKeys})
	if err != nil {
		return LeaseInfo{}, err
	}
	if resp.GetTTL() < 0 {
		return LeaseInfo{}, newError(ctx, pb.Lease_LeaseTimeToLive_FullMethodName, "",
			status.Error(codes.NotFound, "etcdserver: requested lease not found"))
	}
	out := LeaseInfo{
		ID: resp.GetID(), Remaining: time.Duration(resp.GetTTL()) * time.Second,
		Granted: time.Duration(resp.GetGrantedTTL()) * time.Second,
	}
	for _, k := range resp.GetKeys() {
		out.Keys = append(out.Keys, string(k))
	}
	return out, nil
}

// Leases returns the IDs of all leases.
func (c *Client) Leases(ctx context.Context) ([]int64, error) {
	resp, err := pb.NewLeaseClient(c.conn).LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if err != nil {
		return nil, err
	}
	out := make([]int64, 0, len(resp.GetLeases()))
	for _, l := range resp.GetLeases() {
		out = append(out, l.GetID())
	}
	return out, nil
}
