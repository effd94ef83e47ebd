package main

import (
	"context"
	"fmt"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/load/process"
)

// footprint measures the server's memory use for connections, and its memory use for keys before
// and after a restart.
func footprint(ctx context.Context, r *run) error {
	if err := r.measureConnections(ctx); err != nil {
		return err
	}

	if _, err := r.restart(ctx, syscall.SIGTERM); err != nil {
		return err
	}
	name, _, err := r.writeKeys(ctx)
	if err != nil {
		return err
	}
	resident := func(what string) error {
		bytes, err := r.steadyMemory(ctx)
		if err == nil {
			r.record(metric{name, what, "MiB", 0.7}, bench.Mebi(bytes))
		}
		return err
	}
	if err := resident("resident memory"); err != nil {
		return err
	}

	if _, err := r.restart(ctx, syscall.SIGTERM); err != nil {
		return err
	}
	return resident("resident memory after a restart")
}

// peakMemory measures the highest memory use of a new member while the keys are written.
func peakMemory(ctx context.Context, r *run) error {
	retry.Sleep(ctx, r.size.perLoad) // let the server finish its startup work
	name, res, err := r.writeKeys(ctx)
	if err != nil {
		return err
	}

	r.record(metric{name, "peak memory while they are written", "MiB", 1.2}, bench.Mebi(res.ServerPeak))
	r.record(metric{name, "server CPU a put", "µs", 0}, res.ServerMicros)
	return nil
}

// writeKeys fills the store from 1000 grpc-go clients, and returns the load's name and result.
func (r *run) writeKeys(ctx context.Context) (string, *bench.Result, error) {
	name, n := fmt.Sprintf("%d keys × 256 B", r.size.keys), fmt.Sprint(r.size.keys)
	r.logStep(name)
	res, err := r.load(ctx, "grpc", "put", "--sequential-keys", "--total", n, "--key-space-size", n)
	return name, res, err
}

// measureConnections records the memory that a connection keeps after one request.
func (r *run) measureConnections(ctx context.Context) error {
	r.logStep("idle connections")
	before, err := r.steadyMemory(ctx)
	if err != nil {
		return err
	}

	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	for range r.size.clients {
		conn, err := grpc.NewClient(r.addr, grpc.WithNoProxy(), plain)
		if err != nil {
			return err
		}
		defer conn.Close()
		if _, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("0")}); err != nil {
			return err
		}
	}

	after, err := r.steadyMemory(ctx)
	if err != nil {
		return err
	}
	each := float64(after-before) / 1024 / float64(r.size.clients)
	r.record(metric{"an idle connection", "resident memory", "KiB", 0.6}, each)
	return nil
}

// steadyMemory returns the server's resident memory once it has not fallen by a hundredth for
// size.steady. A member returns its garbage three to six seconds after its last request. Its
// metrics cannot be polled for that event, because each scrape would postpone it.
func (r *run) steadyMemory(ctx context.Context) (int64, error) {
	var level int64
	fell := time.Now()
	for retry.Sleep(ctx, r.size.steady/20) {
		mem, err := process.MemoryOf(r.pid())
		if err != nil {
			return 0, err
		}

		if mem.Resident < level-level/100 {
			level, fell = mem.Resident, time.Now()
		}
		level = max(level, mem.Resident)
		if time.Since(fell) >= r.size.steady {
			return mem.Resident, nil
		}
	}
	return 0, ctx.Err()
}
