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
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source/wire"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/core/wal"
)

// backupChunk is the most data that a message of the backup service carries.
const backupChunk = 128 << 10

// backupServer serves musterpb.Backup; see package wire.
type backupServer struct {
	*member
	limits  *limits
	readLog func(first uint64) *wal.Reader
	log     *slog.Logger
}

func (b *backupServer) register(into grpc.ServiceRegistrar) {
	into.RegisterService(&grpc.ServiceDesc{
		ServiceName: wire.Service,
		HandlerType: (*any)(nil),
		Streams:     []grpc.StreamDesc{b.method(wire.Log, b.serveLog), b.method(wire.Base, b.serveBase)},
	}, b)
}

// A refusal is an error that the client receives as a response, together with the member's
// position.
type refusal wire.Refusal

func (refusal) Error() string { return "the log does not hold the anchor" }

func (b *backupServer) method(name string, serve func(grpc.ServerStream, archive.Anchor) error) grpc.StreamDesc {
	return grpc.StreamDesc{StreamName: name, ServerStreams: true, Handler: func(_ any, s grpc.ServerStream) error {
		if b.readLog == nil {
			return status.Error(codes.Unimplemented, "muster: this server has no log to back up")
		}
		request := new(emptypb.Empty)
		if err := s.RecvMsg(request); err != nil {
			return err
		}
		anchor, err := wire.DecodeRequest(request.ProtoReflect().GetUnknown())
		if err != nil {
			return status.Error(codes.InvalidArgument, "muster: "+err.Error())
		}
		err = serve(s, anchor)
		reason, refused := errors.AsType[refusal](err)
		switch {
		case errors.Is(err, wal.ErrReleased):
			reason = refusal(wire.Released)
		case errors.Is(err, wal.ErrCorrupt):
			b.log.Error("cannot read the log for a backup", "error", err)
			return status.Error(codes.DataLoss, "muster: "+err.Error())
		case !refused:
			return toStatus(err)
		}
		r := b.describe(b.node.View())
		r.Refusal = wire.Refusal(reason)
		return sendBackup(s, &r)
	}}
}

func (b *backupServer) describe(v *machine.View) wire.Response {
	return wire.Response{
		Applied: v.Index, Revision: v.KV.Rev(), MaxTime: v.MaxTime, Check: machine.EncodeHashCheck(v.Index, v.Hash),
		History: v.History, HasLeader: b.node.Leader() != 0,
	}
}

func sendBackup(s grpc.ServerStream, r *wire.Response) error {
	return s.SendMsg(new(encoded).setBytes(r.Encode()))
}

// scanTurn waits for a concurrency slot, which bounds the memory that is used to find an anchor.
func (b *backupServer) scanTurn(ctx context.Context) (leave func(), err error) {
	return b.limits.turn(ctx, math.MaxInt64)
}

// readAfter returns a reader of the entries after an anchor, or an error unless the anchor is among
// the entries up to the index applied.
func (b *backupServer) readAfter(anchor archive.Anchor, applied uint64) (*wal.Reader, error) {
	if anchor.Index > applied {
		return nil, refusal(wire.Behind)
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
		return nil, refusal(wire.Diverged)
	}
	return r, nil
}

// serveBase sends the description of one view, and then its snapshot. It does not wait for a
// quorum, because a base may be older than the newest write.
func (b *backupServer) serveBase(s grpc.ServerStream, guard archive.Anchor) error {
	began := time.Now()
	r, write, err := b.planBase(s.Context(), guard)
	if err != nil {
		return err
	}
	if err := sendBackup(s, &r); err != nil {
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

func (b *backupServer) planBase(ctx context.Context, guard archive.Anchor) (r wire.Response, write func(io.Writer) error, err error) {
	leave, err := b.scanTurn(ctx)
	if err != nil {
		return r, nil, err
	}
	defer leave()
	v := b.node.View()
	if v.Index == 0 {
		return r, nil, refusal(wire.Behind) // this member is joining and has no state yet
	}
	if guard.Index != 0 {
		if _, err := b.readAfter(guard, v.Index); err != nil {
			return r, nil, err
		}
	}
	if sender := senderOf(ctx); sender != nil {
		sender.ReserveNow(snapshotBuffers)
	}
	plan, err := snapshot.Plan(v)
	if err != nil {
		return r, nil, err
	}
	r = b.describe(v)
	r.Size = plan.Size()
	return r, func(w io.Writer) error { _, err := plan.Write(w); return err }, nil
}

// baseWriter sends what is written to it in messages of at most backupChunk bytes.
type baseWriter struct{ stream grpc.ServerStream }

func (w baseWriter) Write(p []byte) (n int, _ error) {
	for n < len(p) {
		data := p[n:min(n+backupChunk, len(p))]
		if err := sendBackup(w.stream, &wire.Response{Data: data}); err != nil {
			return n, err
		}
		n += len(data)
	}
	return n, nil
}
