package v3rpc

import (
	"context"
	"log/slog"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/musterhq/muster/core/access"
)

// audit logs a change to users or roles with the caller, the caller's address and the outcome. It
// logs only names and keys from the request, so that a new secret field cannot leak.
func (a *authServer) audit(ctx context.Context, r *pb.InternalRaftRequest, err error) {
	attrs := []slog.Attr{slog.String("by", access.From(ctx).User), slog.String("from", a.remote(ctx))}
	r.ProtoReflect().Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		attrs = append(attrs, slog.String("change", string(f.Name())))
		attrs = append(attrs, subjectAttrs(v.Message().Interface())...)
		return true
	})
	if err != nil {
		level := slog.LevelWarn
		if p, ok := peer.FromContext(ctx); ok && p.Addr == (access.Part{Name: "founding"}) {
			// Every founding member of the cluster attempts this change, and only the first
			// succeeds.
			level = slog.LevelDebug
		}
		a.log.LogAttrs(ctx, level, "failed to change users or roles", append(attrs, slog.Any("error", err))...)
		return
	}
	a.log.LogAttrs(ctx, slog.LevelInfo, "users and roles changed", attrs...)
}

// subjectAttrs returns log attributes for the user, role and key range that r refers to.
func subjectAttrs(r any) (attrs []slog.Attr) {
	if m, ok := r.(interface{ GetName() string }); ok {
		attrs = append(attrs, slog.String("name", m.GetName()))
	}
	if m, ok := r.(interface{ GetUser() string }); ok {
		attrs = append(attrs, slog.String("user", m.GetUser()))
	}
	if m, ok := r.(interface{ GetRole() string }); ok {
		attrs = append(attrs, slog.String("role", m.GetRole()))
	}
	if m, ok := r.(interface{ GetPerm() *authpb.Permission }); ok {
		p := m.GetPerm()
		attrs = append(attrs, slog.String("permission", p.GetPermType().String()),
			slog.String("key", string(p.GetKey())), slog.String("range-end", string(p.GetRangeEnd())))
	}
	if m, ok := r.(interface {
		GetKey() []byte
		GetRangeEnd() []byte
	}); ok {
		attrs = append(attrs, slog.String("key", string(m.GetKey())), slog.String("range-end", string(m.GetRangeEnd())))
	}
	return attrs
}
