package v3rpc

import (
	"bufio"
	"context"
	"errors"
	"io"
	"log/slog"
	"math"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// backupChunk is the most data that a message of the backup service carries.
const backupChunk = 128 << 10

// backupServer serves musterpb.Backup.
type backupServer struct {
	*member
	limits  *limits
	readLog func(first uint64) *wal.Reader
	log     *slog.Logger
}

// A backupStream is a stream of either method.
type backupStream = grpc.ServerStreamingServer[musterpb.BackupResponse]

// A refusal is an error that the client receives as a response, together with the member's
// position.
type refusal musterpb.BackupResponse_Refusal

func (refusal) Error() string { return "the log does not hold the anchor" }

func (b *backupServer) Log(r *musterpb.BackupRequest, s backupStream) error {
	return b.serve(r, s, b.serveLog)
}

func (b *backupServer) Base(r *musterpb.BackupRequest, s backupStream) error {
	return b.serve(r, s, b.serveBase)
}

// serve passes the anchor of a request to send, and converts its error.
func (b *backupServer) serve(request *musterpb.BackupRequest, s backupStream, send func(backupStream, archive.Anchor) error) error {
	if b.readLog == nil {
		return status.Error(codes.Unimplemented, "muster: this server has no log to back up")
	}
	anchor := archive.Anchor{Index: request.GetIndex()}
	if n := len(request.GetDigest()); n != 0 && n != len(anchor.Digest) {
		return status.Errorf(codes.InvalidArgument, "muster: the digest has %d bytes instead of %d", n, len(anchor.Digest))
	}
	copy(anchor.Digest[:], request.GetDigest())
	err := send(s, anchor)
	reason, refused := errors.AsType[refusal](err)
	switch {
	case errors.Is(err, wal.ErrReleased):
		reason = refusal(musterpb.BackupResponse_RELEASED)
	case errors.Is(err, wal.ErrCorrupt):
		b.log.Error("cannot read the log for a backup", "error", err)
		return status.Error(codes.DataLoss, "muster: "+err.Error())
	case !refused:
		return toStatus(err)
	}
	r := b.describe(b.node.View())
	r.Refusal = musterpb.BackupResponse_Refusal(reason)
	return s.Send(r)
}

func (b *backupServer) describe(v *machine.View) *musterpb.BackupResponse {
	return &musterpb.BackupResponse{
		Applied: v.Index, Revision: v.KV.Rev(), MaxTime: v.MaxTime, Check: machine.EncodeHashCheck(v.Index, v.Hash),
		Lineage: v.History.Lineage, History: v.History.History, HasLeader: b.node.Leader() != 0,
	}
}

// scanTurn waits for a concurrency slot, which bounds the memory that is used to find an anchor.
func (b *backupServer) scanTurn(ctx context.Context) (leave func(), err error) {
	return b.limits.turn(ctx, math.MaxInt64)
}

// readAfter returns a reader of the entries after an anchor, or an error unless the anchor is among
// the entries up to the index applied.
func (b *backupServer) readAfter(anchor archive.Anchor, applied uint64) (*wal.Reader, error) {
	if anchor.Index > applied {
		return nil, refusal(musterpb.BackupResponse_BEHIND)
	}
	r := b.readLog(anchor.Index)
	defer r.Pause()
	h, err := r.Next(applied)
	if err != nil {
		return nil, err
	}
	e := archive.Entry{Index: h.Index, Term: h.Term, Type: uint8(h.Type), Data: make([]byte, h.Size)}
	if _, err := io.ReadFull(r, e.Data); err != nil {
		return nil, err
	}
	if e.Anchor() != anchor {
		return nil, refusal(musterpb.BackupResponse_DIVERGED)
	}
	return r, nil
}

// serveBase sends the description of one view, and then its snapshot. It does not wait for a
// quorum, because a base may be older than the newest write.
func (b *backupServer) serveBase(s backupStream, guard archive.Anchor) error {
	began := time.Now()
	r, write, err := b.planBase(s.Context(), guard)
	if err != nil {
		return err
	}
	if err := s.Send(r); err != nil {
		return err
	}
	out := bufio.NewWriterSize(baseWriter{s}, backupChunk)
	if err := write(out); err != nil {
		return err
	}
	if err := out.Flush(); err != nil {
		return err
	}
	b.log.Info("sent a snapshot for a backup", "total-bytes", r.Size, "revision", r.Revision, "took", time.Since(began).String())
	return nil
}

func (b *backupServer) planBase(ctx context.Context, guard archive.Anchor) (r *musterpb.BackupResponse, write func(io.Writer) error, err error) {
	leave, err := b.scanTurn(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer leave()
	v := b.node.View()
	if v.Index == 0 {
		return nil, nil, refusal(musterpb.BackupResponse_BEHIND) // this member is joining and has no state yet
	}
	if guard.Index != 0 {
		if _, err := b.readAfter(guard, v.Index); err != nil {
			return nil, nil, err
		}
	}
	if sender := senderOf(ctx); sender != nil {
		sender.ReserveNow(snapshotBuffers)
	}
	plan, err := snapshot.Plan(v)
	if err != nil {
		return nil, nil, err
	}
	r = b.describe(v)
	r.Size = plan.Size()
	return r, func(w io.Writer) error { _, err := plan.Write(w); return err }, nil
}

// baseWriter sends what is written to it in messages of at most backupChunk bytes.
type baseWriter struct{ stream backupStream }

func (w baseWriter) Write(p []byte) (n int, _ error) {
	for n < len(p) {
		data := p[n:min(n+backupChunk, len(p))]
		if err := w.stream.Send(&musterpb.BackupResponse{Data: data}); err != nil {
			return n, err
		}
		n += len(data)
	}
	return n, nil
}
