package v3rpc

import (
	"context"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/interval"
)

// quotaService is the name of the gRPC service for prefix quotas. Each method takes a Quota message
// and returns a Quotas message. Package machine encodes both, and they are sent as the unknown
// fields of an emptypb.Empty.
const quotaService = "musterpb.Quota"

type quotaServer struct{ *member }

// registerQuotas adds the service and its metrics. reg may be nil.
func registerQuotas(into grpc.ServiceRegistrar, m *member, reg prometheus.Registerer) error {
	s := quotaServer{m}
	into.RegisterService(&grpc.ServiceDesc{
		ServiceName: quotaService,
		HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{
			quotaMethod("QuotaSet", s.change(machine.SetQuota)),
			quotaMethod("QuotaRemove", s.change(machine.RemoveQuota)),
			quotaMethod("QuotaList", s.list),
		},
	}, s)
	if reg == nil {
		return nil
	}
	if err := reg.Register(newQuotaCollector(m.node)); err != nil {
		return fmt.Errorf("cannot register the quota metrics: %w", err)
	}
	return nil
}

// quotaHandler returns the encoded reply to an encoded request.
type quotaHandler func(ctx context.Context, request []byte) ([]byte, error)

func quotaMethod(name string, serve quotaHandler) grpc.MethodDesc {
	info := &grpc.UnaryServerInfo{FullMethod: "/" + quotaService + "/" + name}
	return grpc.MethodDesc{
		MethodName: name,
		Handler: func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
			request := new(emptypb.Empty)
			if err := decode(request); err != nil {
				return nil, err
			}
			return intercept(ctx, request, info, func(ctx context.Context, _ any) (any, error) {
				body, err := serve(ctx, request.ProtoReflect().GetUnknown())
				if err != nil {
					return nil, toStatus(err)
				}
				reply := new(emptypb.Empty)
				reply.ProtoReflect().SetUnknown(body)
				return reply, nil
			})
		},
	}
}

func (s quotaServer) change(kind machine.Kind) quotaHandler {
	return func(ctx context.Context, request []byte) ([]byte, error) {
		res, err := s.submit(ctx, kind, request, access.From(ctx))
		return res.Body, err
	}
}

// list returns each quota whose whole prefix the caller may read. This reveals nothing new, because
// such a caller could compute the usage by reading the keys.
func (s quotaServer) list(ctx context.Context, _ []byte) ([]byte, error) {
	if err := s.node.ReadBarrier(ctx); err != nil {
		return nil, err
	}
	view := s.node.View()
	p, err := permit(ctx, view)
	if err != nil {
		return nil, err
	}
	var visible []machine.PrefixQuota
	for _, q := range view.Quotas {
		if p.ReadRange(interval.Prefix([]byte(q.Prefix))) == nil {
			visible = append(visible, q)
		}
	}
	return machine.EncodeQuotas(visible...), nil
}
