package v3rpc

import (
	"bytes"
	"context"
	"slices"
	"time"

	dto "github.com/prometheus/client_model/go"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/reqstats"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// Load returns the load that clients cause per second, including their currently open watches. It
// also returns the length of the measurement window. See [reqstats.Meter.Read].
func (s *Server) Load() (reqstats.Tally, time.Duration) {
	g := s.guard
	tally, over := g.meter.Read(time.Now())
	for stream, ctx := range g.watches.Range {
		user, address := g.client(ctx.(context.Context))
		for _, key := range stream.(*watch.Stream).Keys() {
			tally.Add(user, address, []byte(key), reqstats.Counts{Watches: 1})
		}
	}
	return tally, over
}

// Requests returns the number of messages received from clients since the server started.
func (s *Server) Requests() (n float64) {
	var sample dto.Metric
	for _, m := range s.guard.methods {
		if m.received.Write(&sample) == nil {
			n += sample.GetCounter().GetValue()
		}
	}
	return n
}

// metered reports whether a call is counted in the request statistics. Internal calls never are.
func (g *guard) metered(m *method) bool { return g.meter.On() && m.internal != nil }

// client returns the user and the address behind a call or a stream.
func (g *guard) client(ctx context.Context) (user, address string) {
	user = access.From(ctx).User
	if s, ok := ctx.Value(streamAuthKey{}).(*streamAuth); ok && user == "" {
		s.mu.Lock()
		user = s.caller.User
		s.mu.Unlock()
	}
	return enroll.ShownUser(user), g.carrier.journalAddress(ctx)
}

func (g *guard) count(ctx context.Context, key []byte, c reqstats.Counts) {
	user, address := g.client(ctx)
	g.meter.Add(time.Now(), user, address, key, c)
}

// serveMetered counts a fast-path call in the request statistics. If the argument refusal is nil,
// it serves the call. Otherwise it returns that argument as the error.
func (g *guard) serveMetered(ctx context.Context, refusal error, serve hotHandler, decode func(any) error) (reply any, err error) {
	key, c, err := []byte(nil), reqstats.Counts{Requests: 1}, refusal
	if err == nil {
		reply, err = serve(ctx, func(request any) error {
			err := decode(request)
			if err == nil {
				key, c = requestCost(request)
				key = bytes.Clone(key) // the handler releases the request's buffer
			}
			return err
		})
	}
	c.BytesOut = messageSize(reply)
	g.count(ctx, key, c)
	return reply, err
}

// countEvents adds a watch response to the request statistics of the watched prefix.
func (g *guard) countEvents(ctx context.Context, st *watch.Stream, r *watch.Response) {
	size := eventsSize(r.Events)
	g.count(ctx, []byte(st.Key(r.WatchID)), reqstats.Counts{BytesOut: float64(size)})
}

// requestCost returns the key that a request refers to, if any, and the amounts that the request
// adds to the statistics.
func requestCost(request any) (key []byte, c reqstats.Counts) {
	c = reqstats.Counts{Requests: 1, BytesIn: messageSize(request)}
	switch r := request.(type) {
	case *putRequest:
		key, c.Writes, c.BytesIn = r.key, 1, float64(len(r.body))
	case *rangeRequest:
		key, c.BytesIn = r.key, float64(len(r.key)+len(r.end))
	case *txnRequest:
		key = txnKey(&r.TxnRequest)
		if !machine.ReadOnly(&r.TxnRequest) {
			c.Writes = 1
		}
	case *appendRequest:
		key, c.Writes, c.BytesIn = r.prefix, float64(min(r.values, 1)), float64(len(r.body))
	case *musterpb.ResolveRequest:
		key, c.Writes = r.Prefix, 1
	case *pb.DeleteRangeRequest:
		key, c.Writes = r.Key, 1
	case *pb.LeaseGrantRequest, *pb.LeaseRevokeRequest:
		c.Writes = 1
	case *pb.WatchRequest:
		key = r.GetCreateRequest().GetKey()
	case *keepAliveRequest:
		c.KeepAlives = 1
	case interface{ GetName() []byte }: // lock and election requests
		key = r.GetName()
	}
	return key, c
}

// txnKey returns the key that a txn is attributed to in the statistics. It prefers the last write,
// then the last read, then the first comparison. Earlier operations tend to check preconditions or
// to concern parent directories.
func txnKey(r *pb.TxnRequest) (key []byte) {
	for _, op := range slices.Backward(r.Success) {
		switch {
		case op.GetRequestPut() != nil:
			return op.GetRequestPut().Key
		case op.GetRequestDeleteRange() != nil:
			return op.GetRequestDeleteRange().Key
		case key != nil:
		case op.GetRequestTxn() != nil:
			key = txnKey(op.GetRequestTxn())
		default:
			key = op.GetRequestRange().GetKey()
		}
	}
	if key == nil && len(r.Compare) > 0 {
		return r.Compare[0].GetKey()
	}
	return key
}

// messageSize returns a message's encoded size, or 0 for a watch response (see countEvents).
func messageSize(message any) float64 {
	switch m := message.(type) {
	case *encoded:
		return float64(m.bufs.Len())
	case proto.Message:
		return float64(proto.Size(m))
	}
	return 0
}
