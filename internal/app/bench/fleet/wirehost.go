package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

// callTimeout is how long an agent waits for a write or a renewal.
const callTimeout = 5 * time.Second

var requireLeader = []string{rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader}

// A wireHost is a simulated host that speaks the protocol directly. It has the identity, connection,
// streams, lease and records of an agent, but none of its code.
type wireHost struct {
	*hostState
	view wireView

	tls     *tls.Config
	members []string
	wake    chan struct{}
	cancel  func()

	registered atomic.Bool
	moved      atomic.Bool  // its streams are not at its first member
	watched    atomic.Int64 // the revision up to which the DNS records are known
	present    int64        // the lease whose presence stream is open
	renewals   *wireRenewals
	registration
}

func newWireHost(state *hostState) *wireHost {
	return &wireHost{hostState: state, view: wireView{host: state, topics: map[string]*wireTopic{}}, wake: make(chan struct{}, 1)}
}

func (h *wireHost) start() (ready bool, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), h.spec.Wait)
	defer cancel()
	running, stop := context.WithCancel(context.Background())
	done := make(chan struct{})
	h.cancel = func() { stop(); <-done }
	h.registered.Store(false)
	h.rereadAt, h.renewAt = time.Now(), time.Time{}
	go func() {
		defer close(done)
		h.run(running)
	}()
	for pause := 10 * time.Millisecond; !h.registered.Load() || h.require(ctx) != nil; pause = min(pause*3/2, time.Second) {
		if !retry.Sleep(ctx, pause) {
			return false, nil
		}
	}
	return true, nil
}

func (h *wireHost) enroll() error {
	ctx, cancel := context.WithTimeout(context.Background(), h.spec.Wait)
	defer cancel()
	token, _, err := exchange.ReadToken(h.spec.Token, nil)
	if err != nil {
		return err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), cryptorand.Reader)
	if err != nil {
		return err
	}
	r, err := exchange.Enroll(ctx, token, key, hostName(h.spec.Host), h.log)
	if err != nil {
		return err
	}
	issued, err := exchange.Check(&r.Response, enroll.Agent, key.Public())
	if err != nil {
		return err
	}
	h.members = slices.Sorted(slices.Values(exchange.Addresses(r.Endpoints)))
	h.tls = &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{r.Certificate}, PrivateKey: key}},
		RootCAs:      x509.NewCertPool(), ServerName: "127.0.0.1", NextProtos: []string{"h2"},
	}
	h.tls.RootCAs.AddCert(issued.Issuer)
	return nil
}

func (h *wireHost) stop() error {
	h.cancel()
	return nil
}

func (h *wireHost) apply(c change) error {
	h.setVersion(c)
	chanutil.Signal(h.wake)
	return nil
}

func (h *wireHost) require(context.Context) error        { return h.view.require() }
func (h *wireHost) matches(want map[service]digest) bool { return h.view.matches(want) }

// run does the host's work until ctx ends. Like the SDK, it prefers the next member after a failure,
// but leaves its streams where they are for as long as they work.
func (h *wireHost) run(ctx context.Context) {
	conns := make([]*wireConn, len(h.members))
	defer func() {
		for _, c := range conns {
			c.close()
		}
	}()
	var home *wireConn // carries the streams
	backoff, timer := retry.Jittered(100*time.Millisecond, 3*time.Second), time.NewTimer(0)
	for current := h.spec.Host % len(conns); ctx.Err() == nil; {
		var err error
		if home != nil && home.hasEnded() && home == conns[current] {
			current = (current + 1) % len(conns)
		}
		if conns[current] == nil || conns[current].hasEnded() {
			conns[current], err = h.connect(ctx, h.members[current])
		}
		if err == nil && (home == nil || home.hasEnded()) {
			home, h.present = conns[current], 0
			h.moved.Store(current != h.spec.Host%len(conns))
			home.expectHeartbeats()
			h.view.follow(home, home.fail)
			h.watchRecords(home, home.fail)
		}
		var next time.Time
		if err == nil {
			next, err = h.maintain(ctx, conns[current])
		}
		if h.hold(home); err != nil {
			h.log.Debug("preferring another member", "error", err)
			current = (current + 1) % len(conns)
			backoff.Wait(ctx)
			continue
		}
		h.registered.Store(true)
		backoff.Reset()
		timer.Reset(time.Until(next))
		select {
		case <-timer.C:
		case <-h.wake:
		case <-home.ended:
			backoff.Wait(ctx)
		case <-ctx.Done():
		}
	}
}

// hold opens the presence stream of the host's lease on c, unless that has been done.
func (h *wireHost) hold(c *wireConn) {
	if c != nil && h.present != h.lease && !h.spec.Released {
		h.present = h.lease
		hello := presence.Hello{Lease: h.lease, Port: presence.PortOf(c.conn.LocalAddr())}
		c.open(musterpb.Presence_Hold_FullMethodName, nil, hello.Message(), false, &wireStream{receive: func([]byte) error { return nil }, end: c.fail})
	}
}

// connect opens a connection, and makes the calls with which an agent checks a new one.
func (h *wireHost) connect(ctx context.Context, member string) (*wireConn, error) {
	dialing, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	conn, err := h.dial(dialing, member)
	if err != nil {
		return nil, err
	}
	c, err := newWireConn(dialing, tls.Client(conn, h.tls))
	if err != nil {
		return nil, err
	}
	if err = c.call(ctx, pb.Maintenance_Status_FullMethodName, nil, new(pb.StatusRequest), new(pb.StatusResponse)); err == nil {
		err = c.call(ctx, pb.Cluster_MemberList_FullMethodName, nil, new(pb.MemberListRequest), new(pb.MemberListResponse))
	}
	if err != nil {
		return nil, errors.Join(err, c.conn.Close())
	}
	return c, nil
}

// watchRecords opens the watch of the custom DNS records, on which an agent receives its beats.
func (h *wireHost) watchRecords(c *wireConn, ended func(error)) {
	create := &pb.WatchCreateRequest{Key: []byte(records.Prefix), RangeEnd: []byte(sdk.PrefixEnd(records.Prefix)), ProgressNotify: true, Fragment: true}
	if rev := h.watched.Load(); rev > 0 {
		create.StartRevision = rev + 1
	}
	var r pb.WatchResponse
	c.open(pb.Watch_Watch_FullMethodName, append([]string{pulse.Key, pulse.Version}, requireLeader...),
		&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}, false, &wireStream{end: ended, receive: func(b []byte) error {
			if err := proto.Unmarshal(b, &r); err != nil || r.GetCanceled() {
				h.watched.Store(0)
				return errors.Join(errors.New("the watch has ended"), err)
			}
			if r.GetWatchId() == pulse.BeatID {
				h.watched.Store(r.GetHeader().GetRevision())
			}
			return nil
		}})
}
