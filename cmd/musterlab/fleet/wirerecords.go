package fleet

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
)

// A registration is what a wire host knows of its lease and records.
type registration struct {
	lease   int64
	started time.Time
	renewAt time.Time
	// rereadAt is when the host reads its records again, or zero. An agent does that if a write has
	// failed.
	rereadAt time.Time
	stored   map[instance]storedVersion
	recorded bool // the host's own record is stored
}

type storedVersion struct {
	version int
	rev     int64
}

// maintain does the renewals, reads and writes that are due, and returns when there will be more.
func (h *wireHost) maintain(ctx context.Context, c *wireConn) (next time.Time, err error) {
	if now := time.Now(); !now.Before(h.renewAt) {
		if err := h.renew(ctx, c); err != nil {
			return next, err
		}
		h.renewAt = now.Add(time.Duration(float64(registrar.DefaultTTL/3) * (0.9 + 0.2*rand.Float64())))
	}
	if !h.rereadAt.IsZero() && !time.Now().Before(h.rereadAt) {
		if err := h.reread(ctx, c); err != nil {
			return next, err
		}
		h.rereadAt = time.Time{}
	}
	if err := h.write(ctx, c); err != nil {
		h.rereadAt = time.Now()
		return next, err
	}
	return h.renewAt, nil
}

func (h *wireHost) renew(ctx context.Context, c *wireConn) error {
	if h.lease != 0 {
		if ttl, err := h.keepAlive(c); err != nil || ttl > 0 {
			return err
		}
	}
	var r pb.LeaseGrantResponse
	if err := c.call(ctx, pb.Lease_LeaseGrant_FullMethodName, requireLeader, &pb.LeaseGrantRequest{TTL: int64(registrar.DefaultTTL / time.Second)}, &r); err != nil {
		return err
	}
	h.registration = registration{lease: r.GetID(), started: time.Now(), rereadAt: time.Now()}
	return nil
}

// wireRenewals is the stream on which a host renews its lease.
type wireRenewals struct {
	conn   *wireConn
	id     uint32
	ttls   chan int64
	failed chan error
}

// keepAlive renews the lease, on the stream of the last renewal if that is possible.
func (h *wireHost) keepAlive(c *wireConn) (ttl int64, err error) {
	node, request := hostName(h.spec.Host), &pb.LeaseKeepAliveRequest{ID: h.lease}
	metadata := append([]string{pulse.AuditKey, pulse.Version, pulse.AuditKey, hostrecord.HostKey(node), pulse.AuditKey, hostrecord.AddressKey(node)}, requireLeader...)
	var response pb.LeaseKeepAliveResponse
	r := h.renewals
	if r != nil && r.conn == c && len(r.failed) == 0 {
		c.send(r.id, request)
	} else {
		if r != nil {
			r.conn.cancel(r.id)
		}
		r = &wireRenewals{conn: c, ttls: make(chan int64, 1), failed: make(chan error, 1)}
		r.id = c.open(pb.Lease_LeaseKeepAlive_FullMethodName, metadata, request, false, &wireStream{
			end: func(err error) { r.failed <- errors.Join(errors.New("the renewals have ended"), err) },
			receive: func(b []byte) error {
				err := proto.Unmarshal(b, &response)
				r.ttls <- response.GetTTL()
				return err
			},
		})
	}
	select {
	case ttl = <-r.ttls:
	case err = <-r.failed:
	case <-time.After(registrar.DefaultTTL / 2):
		err = context.DeadlineExceeded
	}
	h.renewals = r
	if ttl <= 0 {
		h.renewals = nil
		c.cancel(r.id)
	}
	return ttl, err
}

func (i instance) ref() registry.Ref {
	return registry.Ref{NS: registry.DefaultNamespace, Svc: i.Service.String(), ID: i.id()}
}

func opGet(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte(key)}}}
}

func opPut(key string, value []byte, lease int64) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key), Value: value, Lease: lease}}}
}

func (h *wireHost) reread(ctx context.Context, c *wireConn) error {
	if err := c.call(ctx, pb.Lease_LeaseTimeToLive_FullMethodName, requireLeader, &pb.LeaseTimeToLiveRequest{ID: h.lease, Keys: true}, new(pb.LeaseTimeToLiveResponse)); err != nil {
		return err
	}
	own, txn, r := instancesOf(h.spec.Host, h.spec.Host+1), new(pb.TxnRequest), new(pb.TxnResponse)
	for _, i := range own {
		txn.Success = append(txn.Success, opGet(i.ref().InstanceKey()), opGet(i.ref().HealthKey()))
	}
	if err := c.call(ctx, pb.KV_Txn_FullMethodName, requireLeader, txn, r); err != nil {
		return err
	}
	h.stored = map[instance]storedVersion{}
	for n, i := range own {
		for _, kv := range r.GetResponses()[2*n].GetResponseRange().GetKvs() {
			_, version := splitPort(portIn(kv.GetValue()))
			if kv.GetLease() != h.lease {
				version = -1
			}
			h.stored[i] = storedVersion{version, kv.GetModRevision()}
		}
	}
	return nil
}

// write stores the instances whose versions have changed, and the host's own records.
func (h *wireHost) write(ctx context.Context, c *wireConn) error {
	txn, written := new(pb.TxnRequest), truth{}
	for _, i := range instancesOf(h.spec.Host, h.spec.Host+1) {
		version := h.version(i)
		if old, ok := h.stored[i]; ok && old.version == version {
			continue
		}
		r := registrationOf(i, version)
		imitateAgent(&r, h.started, h.spec.Checks)
		r.Instance.Normalize()
		key := i.ref().InstanceKey()
		txn.Compare = append(txn.Compare, &pb.Compare{Key: []byte(key), Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: h.stored[i].rev}})
		txn.Success = append(txn.Success, opPut(key, r.Instance.Encode(), h.lease))
		if r.Health != nil {
			txn.Success = append(txn.Success, opPut(i.ref().HealthKey(), r.Health.Encode(), h.lease))
		}
		txn.Failure = append(txn.Failure, opGet(key), opGet(i.ref().HealthKey()))
		written[i] = version
	}
	if len(written) > 0 {
		r := new(pb.TxnResponse)
		if err := c.call(ctx, pb.KV_Txn_FullMethodName, requireLeader, txn, r); err != nil || !r.GetSucceeded() {
			return errors.Join(errors.New("the instances were not written"), err)
		}
		for i, version := range written {
			h.stored[i] = storedVersion{version, r.GetHeader().GetRevision()}
		}
	}
	return h.record(ctx, c)
}

// record writes the host's record and address, once for each lease.
func (h *wireHost) record(ctx context.Context, c *wireConn) error {
	if h.recorded {
		return nil
	}
	node, addr, since := hostName(h.spec.Host), hostAddr(h.spec.Host), hostrecord.Time(h.started)
	host := hostrecord.Host{Addr: addr, Release: "wire", Follow: "used", Lease: h.lease, Process: node, Epoch: uint64(h.started.UnixMilli()), Started: since, Joined: since}
	for i := range h.stored {
		host.Services = append(host.Services, i.Service.String())
	}
	slices.Sort(host.Services)
	err := c.call(ctx, pb.KV_Txn_FullMethodName, requireLeader, &pb.TxnRequest{Success: []*pb.RequestOp{
		opPut(hostrecord.HostKey(node), hostrecord.Encode(host), 0), opPut(hostrecord.AddressKey(node), hostrecord.Encode(hostrecord.Address{Addr: addr}), 0),
	}}, new(pb.TxnResponse))
	h.recorded = err == nil
	return err
}
