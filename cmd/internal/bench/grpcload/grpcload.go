// Package grpcload generates load with standard grpc-go clients, as applications do, with one
// goroutine per client and small packets. The generator uses as much CPU as the server, so the
// measured rates are lower bounds, but the server's cost per operation is realistic.
package grpcload

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/load/h2load"
)

// A Client sets up client number i of a load test. It returns the function that performs one
// operation.
type Client func(ctx context.Context, conn *grpc.ClientConn, i int) (operation func() error, err error)

// Run repeats each client's operation until cfg's total or duration is reached, or ctx is done. If
// period is not 0, each client starts one operation per period. If client is nil, the connections
// stay idle. The first error ends the load.
func Run(ctx context.Context, cfg h2load.Config, period time.Duration, client Client) (report h2load.Report, err error) {
	calls, cancel := context.WithCancel(ctx)
	defer cancel()
	if cfg.Access.Token != "" {
		calls = metadata.AppendToOutgoingContext(calls, rpctypes.TokenFieldNameGRPC, cfg.Access.Token)
	}
	transport := insecure.NewCredentials()
	if cfg.Access.TLS != nil {
		transport = credentials.NewTLS(cfg.Access.TLS)
	}
	conns := make([]*grpc.ClientConn, cfg.Conns)
	for i := range conns {
		if conns[i], err = grpc.NewClient("passthrough:///"+cfg.Addrs[i%len(cfg.Addrs)], grpc.WithTransportCredentials(transport)); err != nil {
			return report, err
		}
		defer conns[i].Close()
		if _, err := pb.NewKVClient(conns[i]).Range(calls, &pb.RangeRequest{Key: []byte("0")}); err != nil {
			return report, err
		}
	}
	var operations []func() error
	for i := 0; client != nil && i < cfg.Clients; i++ {
		operation, err := client(calls, conns[i%len(conns)], i)
		if err != nil {
			return report, err
		}
		operations = append(operations, operation)
	}
	cfg.Begin()
	defer cfg.End()
	err = repeat(ctx, &cfg, period, operations, &report)
	if ctx.Err() != nil {
		err = nil // ctx has ended: return the partial results instead of an error
	}
	return report, err
}

func repeat(ctx context.Context, cfg *h2load.Config, period time.Duration, operations []func() error, report *h2load.Report) error {
	began := time.Now()
	if cfg.Duration > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, cfg.Duration)
		defer cancel()
	}
	var mu sync.Mutex // guards report and shown
	var begun atomic.Int64
	shown := began
	clients, ctx := errgroup.WithContext(ctx)
	for i, operation := range operations {
		clients.Go(func() error {
			due := began.Add(period * time.Duration(i) / time.Duration(len(operations)))
			for ; retry.Sleep(ctx, time.Until(due)) && (cfg.Total == 0 || begun.Add(1) <= int64(cfg.Total)); due = due.Add(period) {
				sent := time.Now()
				if err := operation(); err != nil {
					return err
				}
				took := time.Since(sent)
				mu.Lock()
				report.Done++
				report.Latency.Add(took)
				if sent.Sub(shown) > time.Second {
					shown = sent
					cfg.Progress(int64(report.Done))
				}
				mu.Unlock()
			}
			return nil
		})
	}
	if len(operations) == 0 {
		<-ctx.Done()
	}
	err := clients.Wait()
	report.Elapsed = time.Since(began)
	return err
}
