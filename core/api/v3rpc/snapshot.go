package v3rpc

import (
	"context"
	"crypto/sha256"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/snapshot"
)

// Hash returns a hash of all replicated state. Members with the same applied index return the same
// hash.
func (m *maintenanceServer) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	leave, err := m.fullScanTurn(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	v := m.node.View()
	h, err := snapshot.HashState(v)
	if err != nil {
		return nil, toStatus(err)
	}
	return &pb.HashResponse{Header: m.id.header(v.KV.Rev(), m.node.Term()), Hash: h}, nil
}

// HashKV returns a hash of the keys at a revision. The hash is the same on all members, regardless
// of how far each member's physical compaction has progressed.
func (m *maintenanceServer) HashKV(ctx context.Context, r *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	leave, err := m.fullScanTurn(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	v := m.node.View().KV
	h, compactRev, rev, err := v.HashKV(r.Revision)
	if err != nil {
		return nil, toStatus(err)
	}
	return &pb.HashKVResponse{
		Header: m.id.header(v.Rev(), m.node.Term()), Hash: h, CompactRevision: compactRev, HashRevision: rev,
	}, nil
}

// fullScanTurn waits for a concurrency slot to read the whole store.
func (m *maintenanceServer) fullScanTurn(ctx context.Context) (leave func(), err error) {
	return m.limits.turn(ctx, math.MaxInt64)
}

// MoveLeader must be called on the leader, as in etcd, whose clients look the leader up first.
func (m *maintenanceServer) MoveLeader(ctx context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	if err := m.node.TransferLeader(ctx, r.TargetID); err != nil {
		return nil, toStatus(err)
	}
	m.history.Record(m.carrier.event(ctx, history.Member, "move-leader", "to "+membership.FormatID(r.TargetID)))
	return &pb.MoveLeaderResponse{}, nil
}

// snapshotChunk is how much of a snapshot a message carries, as in etcd.
const snapshotChunk = 32 << 10

// snapshotBuffers is the amount of memory that is charged to the budget while a snapshot is being
// sent. It covers the snapshot's pages and messages.
const snapshotBuffers = 2 << 20

// Snapshot streams the current state as an etcd database, then its SHA-256 in a separate message.
func (m *maintenanceServer) Snapshot(_ *pb.SnapshotRequest, s grpc.ServerStreamingServer[pb.SnapshotResponse]) error {
	if err := m.node.CatchUp(s.Context()); err != nil {
		if s.Context().Err() != nil {
			return toStatus(err)
		}
		// Continue without a quorum: this member's data may be the only copy left.
		m.log.Warn("cannot reach a quorum: the snapshot contains this member's local data and may lack recent writes", "error", err)
	}
	leave, err := m.fullScanTurn(s.Context())
	if err != nil {
		return err
	}
	if sender := senderOf(s.Context()); sender != nil {
		sender.ReserveNow(snapshotBuffers)
	}
	began, v := time.Now(), m.node.View()
	plan, err := snapshot.Plan(v)
	leave()
	if err != nil {
		return toStatus(err)
	}
	out := &snapshotStream{stream: s, version: m.storageVersion, remaining: plan.Size() - sha256.Size, buf: make([]byte, 0, snapshotChunk)}
	m.log.Info("sending database snapshot to client", "total-bytes", out.remaining, "revision", v.KV.Rev(),
		"by", access.From(s.Context()).User, "from", m.carrier.remote(s.Context()))
	if _, err := plan.Write(out); err != nil {
		return toStatus(err)
	}
	if err := out.send(); err != nil { // sends the hash
		return toStatus(err)
	}
	m.log.Info("successfully sent database snapshot to client", "total-bytes", plan.Size()-sha256.Size, "took", time.Since(began).String())
	return nil
}

// snapshotStream splits the written bytes into messages. It sends the last data message as soon as
// the data is complete, so that the hash that follows gets its own message.
type snapshotStream struct {
	stream    grpc.ServerStreamingServer[pb.SnapshotResponse]
	version   string
	remaining int64 // bytes of data not sent yet
	buf       []byte
}

func (s *snapshotStream) Write(p []byte) (int, error) {
	for n := 0; n < len(p); {
		room := snapshotChunk - len(s.buf)
		if left := s.remaining - int64(len(s.buf)); left > 0 {
			room = int(min(int64(room), left))
		}
		take := min(room, len(p)-n)
		s.buf = append(s.buf, p[n:n+take]...)
		n += take
		if full := len(s.buf) == snapshotChunk || int64(len(s.buf)) == s.remaining; !full {
			continue
		}
		s.remaining -= int64(len(s.buf))
		if err := s.send(); err != nil {
			return n, err
		}
	}
	return len(p), nil
}

func (s *snapshotStream) send() error {
	err := s.stream.Send(&pb.SnapshotResponse{RemainingBytes: uint64(s.remaining), Blob: s.buf, Version: s.version})
	s.buf = s.buf[:0]
	return err
}
