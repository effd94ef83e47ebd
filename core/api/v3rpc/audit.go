package v3rpc

import (
	"context"
	"errors"
	"log/slog"
	"path"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/describe"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// audit logs a change to users or roles with the caller, the caller's address and the outcome.
func (a *authServer) audit(ctx context.Context, r *pb.InternalRaftRequest, err error) {
	fields := append([]any{"by", access.From(ctx).User, "from", a.remote(ctx)}, describe.Auth(r).Fields...)
	if err != nil {
		level := slog.LevelWarn
		if p, ok := peer.FromContext(ctx); ok && p.Addr == (access.Part{Name: "founding"}) {
			// Every founding member of the cluster attempts this change, and only the first
			// succeeds.
			level = slog.LevelDebug
		}
		a.log.Log(ctx, level, "failed to change users or roles", append(fields, "error", err)...)
		return
	}
	a.log.InfoContext(ctx, "users and roles changed", fields...)
}

// event returns an event of the history for the call in ctx.
func (c carrier) event(ctx context.Context, kind history.Kind, action, detail string) history.Event {
	return history.Event{Kind: kind, Action: action, Detail: detail, User: access.From(ctx).User, From: c.remote(ctx)}
}

// noteExport records a stream that has been admitted, if it copies all data.
func (g *guard) noteExport(ctx context.Context, m *method) {
	switch m.full {
	case pb.Maintenance_Snapshot_FullMethodName:
		g.history.Record(g.carrier.event(ctx, history.Export, "snapshot save", ""))
	case musterpb.Backup_Base_FullMethodName, musterpb.Backup_Log_FullMethodName:
		g.history.Tally(g.carrier.event(ctx, history.Export, "backup read",
			"of the "+strings.ToLower(path.Base(m.full))))
	}
}

// noteRefusal records a call that has failed for its credentials or permissions. Tokens expire
// routinely, so an invalid one is not recorded. Neither is the lease ID that every agent first tries to choose.
func (g *guard) noteRefusal(ctx context.Context, m *method, err error) {
	code, reason := status.Code(err), "permission denied"
	switch {
	case code == codes.PermissionDenied && !strings.Contains(err.Error(), string(keyspace.ErrChosenID)):
	case code == codes.Unauthenticated && strings.Contains(err.Error(), authn.ErrCertificate.Error()):
		reason = authn.ErrCertificate.Error()
	case code == codes.InvalidArgument && errors.Is(err, rpctypes.ErrGRPCUserEmpty):
		reason = "no credentials"
	default:
		return
	}

	e := g.carrier.event(ctx, history.Refusal, "refused", path.Base(m.full)+": "+reason)
	if p, ok := peer.FromContext(ctx); ok && code == codes.Unauthenticated {
		if from, direct := p.Addr.(origin); direct {
			e.User = from.Conn.CommonName
		}
	}
	if g.history.Tally(e) && code == codes.Unauthenticated {
		g.log.Warn("refused a client certificate", "call", m.full, "user", e.User, "from", e.From, "error", err)
	}
}

// noteWatchRefusal is noteRefusal for one watch of a stream, whose context has no caller. g may be nil.
func (g *guard) noteWatchRefusal(ctx context.Context, err error) {
	if g != nil && g.history != nil {
		ctx, _ = g.authorizeFor(ctx, access.Keys)
		g.noteRefusal(ctx, g.methods[pb.Watch_Watch_FullMethodName], err)
	}
}
