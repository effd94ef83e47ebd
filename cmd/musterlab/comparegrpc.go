package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// A grpcLoad is a load from grpc-go clients. Its target field is the goal for Muster's CPU time, as
// a fraction of etcd's CPU time.
type grpcLoad struct {
	name, operation string
	conns, clients  int
	period          time.Duration
	target          float64
}

func (l grpcLoad) args(size sizes, d time.Duration) []string {
	return strings.Fields(fmt.Sprintf("grpc %s --conns %d --clients %d --period %v --duration %v --key-space-size %d",
		l.operation, min(l.conns, size.clients), min(l.clients, size.clients), l.period, d, size.keys))
}

// lightLoads runs the light loads that are typical of most clusters.
func lightLoads(ctx context.Context, r *run) error {
	return r.runGRPCLoads(ctx,
		grpcLoad{"put, one client", "put", 1, 1, 0, 0.6},
		grpcLoad{"put, ten clients with pauses", "put", 10, 10, 100 * time.Millisecond, 0},
		grpcLoad{"linearizable read, ten clients with pauses", "range", 10, 10, 100 * time.Millisecond, 0},
		grpcLoad{"500 watches, a put and its event", "watch", 500, 500, 5 * time.Second, 0},
		grpcLoad{"500 keep-alives on streams of their own", "keepalive", 500, 500, 3 * time.Second, 0.4})
}

func crowdLoads(ctx context.Context, r *run) error {
	return r.runGRPCLoads(ctx,
		grpcLoad{"put, 1000 grpc-go clients", "put", 100, 1000, 0, 0.34},
		grpcLoad{"linearizable read, 1000 grpc-go clients", "range", 100, 1000, 0, 0.27},
		grpcLoad{"keep-alive, 1000 grpc-go clients, a new stream each time", "keepalive-once", 100, 1000, 0, 0.4})
}

func securedCrowdLoads(ctx context.Context, r *run) error {
	if err := r.enableAuth(ctx); err != nil {
		return err
	}
	return r.runGRPCLoads(ctx,
		grpcLoad{"over TLS as a user: put, 1000 grpc-go clients", "put", 100, 1000, 0, 0.17},
		grpcLoad{"over TLS as a user: linearizable read, 1000 grpc-go clients", "range", 100, 1000, 0, 0.13})
}

func threeLoads(ctx context.Context, r *run) error {
	return r.runGRPCLoads(ctx,
		grpcLoad{"three members: linearizable read, 1000 grpc-go clients", "range", 100, 1000, 0, 0.35})
}

func (r *run) runGRPCLoads(ctx context.Context, loads ...grpcLoad) error {
	if !retry.Sleep(ctx, r.size.perLoad) { // let the server finish its startup work
		return ctx.Err()
	}
	for _, l := range loads {
		r.logStep(l.name)
		res, err := r.load(ctx, l.args(r.size, r.size.perLoad)...)
		if err != nil {
			return err
		}
		if res.ServerMicros == 0 {
			return fmt.Errorf("%s: cannot measure the server's CPU time: %s", l.name, res.Note)
		}
		r.record(metric{name: l.name, what: "server CPU", unit: "µs", target: l.target}, res.ServerMicros)
		r.record(metric{name: l.name, what: "wake-ups", unit: "an operation"}, res.ServerWakeUps)
		r.record(metric{name: l.name, what: "p50", unit: "ms"}, res.Latency.P50)
		r.record(metric{name: l.name, what: "p99", unit: "ms"}, res.Latency.P99)
	}
	return nil
}

// idleLoad measures members that receive no requests.
func idleLoad(ctx context.Context, r *run) error {
	name := "an idle member"
	if len(r.members) > 1 {
		name = "three idle members"
	}
	r.logStep(name)
	if !retry.Sleep(ctx, r.size.perLoad) {
		return ctx.Err()
	}
	res, err := r.load(ctx, grpcLoad{operation: "idle", conns: 1, clients: 1}.args(r.size, r.size.idle)...)
	if err != nil {
		return err
	}
	r.record(metric{name: name, what: "server CPU", unit: "µs/s", target: 0.25}, res.ServerMicros/res.Seconds)
	r.record(metric{name: name, what: "wake-ups", unit: "/s"}, res.ServerWakeUps/res.Seconds)
	return nil
}
