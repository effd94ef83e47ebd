package fleet

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"sync"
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
	"github.com/musterhq/muster/sdk/cache"
)

const (
	// goodbyeTimeout is how long an agent that stops waits for its presence stream to end.
	goodbyeTimeout = 5 * time.Second
	// The SDK's pauses between background requests that fail, and its time for returning to one connection.
	firstPause, maxPause = 250 * time.Millisecond, 5 * time.Second
	tidyAfter            = 15 * time.Second
)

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

// wireStreams are a host's lasting streams. They share a connection, and end together, except that a
// member may refuse the presence stream alone.
type wireStreams struct {
	conn    *wireConn
	ids     []uint32
	began   time.Time
	present atomic.Int64 // the lease whose presence stream is open, or 0
	goodbye func()       // ends the presence stream as an agent that stops does; nil without one
	ended   chan struct{}
	once    sync.Once
}

func (s *wireStreams) end(error) { s.once.Do(func() { close(s.ended) }) }

// run does the host's work until ctx ends. Like the SDK, it waits for a slow member, prefers another
// after a failure, and returns to one connection later.
func (h *wireHost) run(ctx context.Context) {
	ring := newWireRing(h)
	defer ring.close()
	var home *wireStreams
	backoff, timer := retry.Backoff{First: firstPause, Max: maxPause, Jitter: 0.25}, time.NewTimer(0)
	reopening, reopenAt := retry.Jittered(cache.DefaultMinBackoff, cache.DefaultMaxBackoff), time.Now()
	for ctx.Err() == nil {
		if home != nil && chanutil.IsClosed(home.ended) {
			for _, id := range home.ids {
				home.conn.cancel(id)
			}
			h.view.noteEnd()
			ring.demote(home.conn)
			if time.Since(home.began) > cache.DefaultMaxBackoff {
				reopening.Reset()
			}
			home, reopenAt = nil, time.Now().Add(reopening.Next())
		}
		c, err := ring.pick(ctx)
		if err == nil && home == nil && !time.Now().Before(reopenAt) {
			home = &wireStreams{conn: c, began: time.Now(), ended: make(chan struct{})}
			home.ids = []uint32{h.view.follow(c, home.end), h.watchRecords(c, home.end)}
			c.heard.Store(home.began.UnixNano()) // a connection without streams is silent for a good reason
			ring.monitor(ctx, c, ring.current, home.ended)
			h.moved.Store(ring.hasMoved())
		}
		var next time.Time
		if err == nil {
			next, err = h.maintain(ctx, c)
		}
		h.hold(home)
		if err != nil {
			h.log.Debug("a call has failed", "error", err)
			if !strings.Contains(err.Error(), rpctypes.ErrorDesc(rpctypes.ErrGRPCTimeout)) {
				ring.demote(c)
			}
			backoff.Wait(ctx)
			continue
		}
		h.registered.Store(true)
		backoff.Reset()
		ring.noteAnswer()
		var ended chan struct{}
		if home != nil {
			ended = home.ended
		} else if reopenAt.Before(next) {
			next = reopenAt
		}
		timer.Reset(time.Until(next))
		select {
		case <-timer.C:
		case <-h.wake:
		case <-ended:
		case <-ctx.Done():
		}
	}
	if home != nil && home.goodbye != nil {
		home.goodbye()
	}
}

// hold adds the presence stream of the host's lease to s, unless that has been done.
func (h *wireHost) hold(s *wireStreams) {
	if s == nil || s.present.Swap(h.lease) == h.lease {
		return
	}
	hello, ended := presence.Hello{Lease: h.lease, Port: presence.PortOf(s.conn.conn.LocalAddr())}, make(chan struct{})
	id := s.conn.open(musterpb.Presence_Hold_FullMethodName, nil, hello.Message(), false, &wireStream{
		receive: func([]byte) error { return nil },
		end:     func(error) { s.present.CompareAndSwap(hello.Lease, 0); close(ended) },
	})
	s.ids = append(s.ids, id)
	s.goodbye = func() {
		s.conn.closeSend(id)
		select {
		case <-ended:
		case <-time.After(goodbyeTimeout):
		}
	}
}

// watchRecords opens the watch of the custom DNS records, on which an agent receives its beats.
func (h *wireHost) watchRecords(c *wireConn, ended func(error)) (id uint32) {
	create := &pb.WatchCreateRequest{Key: []byte(records.Prefix), RangeEnd: []byte(sdk.PrefixEnd(records.Prefix)), ProgressNotify: true, Fragment: true}
	if rev := h.watched.Load(); rev > 0 {
		create.StartRevision = rev + 1
	}
	var r pb.WatchResponse
	return c.open(pb.Watch_Watch_FullMethodName, append([]string{pulse.Key, pulse.Version}, requireLeader...),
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
