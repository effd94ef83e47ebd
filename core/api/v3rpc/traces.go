package v3rpc

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/machine"
)

// traces creates two spans per call: OpenTelemetry's standard gRPC span in the caller's trace, and
// a child span with etcd's name and attributes. The attributes include keys but not values.
//
// Tracing only wraps the handlers, so it adds no per-call cost when it is disabled. Span events
// between a proposal and its result would make every write look for a span.
type traces struct{ trace.Tracer }

// newTraces returns nil if p is nil.
func newTraces(p trace.TracerProvider) *traces {
	if p == nil {
		return nil
	}
	return &traces{p.Tracer("go.etcd.io/etcd")} // dashboards look for etcd's tracer name
}

// options returns the server options that enable tracing.
func (t *traces) options(p trace.TracerProvider) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.StatsHandler(otelgrpc.NewServerHandler(otelgrpc.WithTracerProvider(p),
			otelgrpc.WithPropagators(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})))),
		grpc.ChainUnaryInterceptor(t.unary),
		grpc.ChainStreamInterceptor(t.stream),
	}
}

// spanNames holds etcd's span names. etcd creates no spans for other methods.
var spanNames = map[string]string{
	pb.KV_Range_FullMethodName:             "range",
	pb.KV_RangeStream_FullMethodName:       "range_streaming",
	pb.KV_Put_FullMethodName:               "put",
	pb.KV_DeleteRange_FullMethodName:       "delete_range",
	pb.KV_Txn_FullMethodName:               "txn",
	pb.KV_Compact_FullMethodName:           "compact",
	pb.Lease_LeaseGrant_FullMethodName:     "lease_grant",
	pb.Lease_LeaseRevoke_FullMethodName:    "lease_revoke",
	pb.Lease_LeaseKeepAlive_FullMethodName: "lease_renew",
	pb.Watch_Watch_FullMethodName:          "watch",
}

// hot adds a trace span to a hotHandler, which is a handler that decodes its own request.
func (t *traces) hot(full string, serve hotHandler) hotHandler {
	return func(ctx context.Context, decode func(any) error) (any, error) {
		ctx, span := t.Start(ctx, spanNames[full])
		defer span.End()
		return serve(ctx, func(r any) error {
			err := decode(r)
			if err == nil && span.IsRecording() {
				span.SetAttributes(attributesOf(r)...)
			}
			return err
		})
	}
}

func (t *traces) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if name := spanNames[info.FullMethod]; name != "" {
		var span trace.Span
		ctx, span = t.Start(ctx, name, trace.WithAttributes(attributesOf(req)...))
		defer span.End()
	}
	return handler(ctx, req)
}

func (t *traces) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	name := spanNames[info.FullMethod]
	if name == "" {
		return handler(srv, ss)
	}
	s := &tracedStream{ServerStream: ss, traces: t, name: name}
	defer s.setSpan(nil)
	return handler(srv, s)
}

// tracedStream creates a span for each request on a stream. The span lasts until the handler asks
// for the next request. The span of a watcher therefore covers only its setup. This differs from
// etcd, where the span lasts as long as the watcher and is not exported until the watcher ends.
type tracedStream struct {
	grpc.ServerStream
	*traces
	name string

	mu   sync.Mutex // guards span; the receiving goroutine may outlive the handler
	span trace.Span
}

func (s *tracedStream) RecvMsg(m any) error {
	s.setSpan(nil)
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if w, ok := m.(*pb.WatchRequest); !ok || w.GetCreateRequest() != nil {
		_, span := s.Start(s.Context(), s.name, trace.WithAttributes(attributesOf(m)...))
		s.setSpan(span)
	}
	return nil
}

// setSpan ends the current span and replaces it with span.
func (s *tracedStream) setSpan(span trace.Span) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.span != nil {
		s.span.End()
	}
	s.span = span
}

// attributesOf returns the span attributes that etcd records for a request.
func attributesOf(request any) []attribute.KeyValue {
	text := func(name string, b []byte) attribute.KeyValue { return attribute.String(name, string(b)) }
	switch r := request.(type) {
	case *putRequest:
		return []attribute.KeyValue{text("key", r.key)}
	case *rangeRequest:
		return []attribute.KeyValue{
			text("range_begin", r.key), text("range_end", r.end), attribute.Int64("rev", r.rev), attribute.Int64("limit", r.limit),
			attribute.Bool("count_only", r.countOnly), attribute.Bool("keys_only", r.keysOnly),
		}
	case *pb.DeleteRangeRequest:
		return []attribute.KeyValue{text("range_begin", r.Key), text("range_end", r.RangeEnd)}
	case *txnRequest:
		all := []attribute.KeyValue{
			attribute.Int("compare_len", len(r.Compare)), attribute.Int("success_len", len(r.Success)), attribute.Int("failure_len", len(r.Failure)),
			attribute.Bool("read_only", machine.ReadOnly(&r.TxnRequest)),
		}
		if len(r.Compare) > 0 {
			all = append(all, text("compare_first_key", r.Compare[0].GetKey()))
		}
		if len(r.Success) > 0 {
			all = append(all, firstOpAttributes(r.Success[0])...)
		}
		return all
	case *pb.CompactionRequest:
		return []attribute.KeyValue{attribute.Bool("is_physical", r.Physical), attribute.Int64("rev", r.Revision)}
	case *pb.LeaseGrantRequest:
		return []attribute.KeyValue{attribute.Int64("id", r.ID), attribute.Int64("ttl", r.TTL)}
	case *pb.LeaseRevokeRequest:
		return []attribute.KeyValue{attribute.Int64("id", r.ID)}
	case *keepAliveRequest:
		return []attribute.KeyValue{attribute.Int64("id", r.id)}
	case *pb.WatchRequest:
		w := r.GetCreateRequest()
		return []attribute.KeyValue{
			text("key", w.GetKey()), text("range_end", w.GetRangeEnd()), attribute.Int64("start_rev", w.GetStartRevision()),
			attribute.Bool("progress_notify", w.GetProgressNotify()), attribute.Bool("prev_kv", w.GetPrevKv()), attribute.Bool("fragment", w.GetFragment()),
		}
	}
	return nil
}

// firstOpAttributes returns the attributes for the first operation of a txn's success branch.
func firstOpAttributes(op *pb.RequestOp) []attribute.KeyValue {
	about := func(kind string, key []byte) []attribute.KeyValue {
		return []attribute.KeyValue{attribute.String("success_first_type", kind), attribute.String("success_first_key", string(key))}
	}
	switch r := op.GetRequest().(type) {
	case *pb.RequestOp_RequestRange:
		return about("range", r.RequestRange.GetKey())
	case *pb.RequestOp_RequestPut:
		return append(about("put", r.RequestPut.GetKey()), attribute.Int64("success_first_lease", r.RequestPut.GetLease()))
	case *pb.RequestOp_RequestDeleteRange:
		return about("delete_range", r.RequestDeleteRange.GetKey())
	case *pb.RequestOp_RequestTxn:
		return about("txn", nil)
	}
	return nil
}
