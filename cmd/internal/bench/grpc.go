package bench

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/cmd/internal/bench/grpcload"
)

// grpcLoads implements the operations of `bench grpc`.
type grpcLoads struct {
	options
	puts
	period time.Duration
}

func grpcCommand() *cobra.Command {
	var l grpcLoads
	cmd := &cobra.Command{
		Use:   "grpc LOAD",
		Short: "Generate light or heavy load with standard grpc-go clients",
		Long: `Generate load with standard grpc-go clients. The other bench commands batch more requests per packet than applications do, which lowers the server's cost.

  put, range       a put, or a linearizable read, of one key
  keepalive        a renewal on the client's own stream; the lease lasts three periods, or a minute without --period
  keepalive-once   a renewal on a new stream
  watch            a put of the key that the client watches, until the event arrives
  idle             open connections for --duration; reports the memory that they add and the total CPU time`,
		Example: "  muster bench grpc put --conns 1 --clients 1 --duration 5s\n  muster bench grpc keepalive --conns 500 --clients 500 --period 3s \\\n    --duration 30s",
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return l.run(cmd, args[0]) },
	}
	l.options.addFlags(cmd.Flags(), "operations")
	l.puts.addFlags(cmd.Flags())
	cmd.Flags().IntVar(&l.valueSize, "val-size", 256, "value size in bytes")
	cmd.Flags().DurationVar(&l.period, "period", 0, "interval between the operations of each client (0: no delay)")
	return cmd
}

func (l *grpcLoads) run(cmd *cobra.Command, name string) error {
	client, known := map[string]grpcload.Client{
		"put": l.put, "range": l.read, "keepalive": l.keepAlive(false), "keepalive-once": l.keepAlive(true), "watch": l.watch, "idle": nil,
	}[name]
	if !known || client == nil && l.duration <= 0 {
		return usagef("invalid load %q: use put, range, keepalive, keepalive-once, watch or idle (idle requires --duration)", name)
	}
	if err := errors.Join(l.resolve(cmd), l.validate()); err != nil {
		return err
	}
	ctx, stop := Interruptible(cmd)
	defer stop()
	m, err := l.meter()
	if err != nil {
		return err
	}
	var added int64
	p := NewProgress(cmd.ErrOrStderr(), name, l.total, l.duration)
	cfg, unconnected := l.load(""), m.memory().Resident
	cfg.Begin, cfg.Progress, cfg.End = m.Begin, p.Show, func() {
		m.End()
		added = m.memory().Resident - unconnected
	}
	report, err := grpcload.Run(ctx, cfg, l.period, client)
	p.Clear()
	if err != nil {
		return err
	}
	res := m.Result(name, &report)
	if client == nil {
		res.ServerAdded = added
	}
	return l.print(ctx, cmd, res)
}

func (l *grpcLoads) put(ctx context.Context, conn *grpc.ClientConn, i int) (func() error, error) {
	request := &pb.PutRequest{Key: make([]byte, l.size), Value: RandomValue(l.valueSize, l.seed)}
	choose := l.chooser(l.seed, i)
	return func() error {
		SetKey(request.Key, choose())
		_, err := pb.NewKVClient(conn).Put(ctx, request)
		return err
	}, nil
}

func (l *grpcLoads) read(ctx context.Context, conn *grpc.ClientConn, i int) (func() error, error) {
	request, choose := &pb.RangeRequest{Key: make([]byte, l.size)}, l.chooser(l.seed, i)
	return func() error {
		SetKey(request.Key, choose())
		_, err := pb.NewKVClient(conn).Range(ctx, request)
		return err
	}, nil
}

func (l *grpcLoads) keepAlive(once bool) grpcload.Client {
	return func(ctx context.Context, conn *grpc.ClientConn, _ int) (func() error, error) {
		leases, ttl := pb.NewLeaseClient(conn), time.Minute
		if l.period > 0 {
			ttl = 3 * l.period
		}
		lease, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(ttl / time.Second)})
		if err != nil {
			return nil, err
		}
		if !once {
			stream, err := leases.LeaseKeepAlive(ctx)
			return func() error { return renewOn(stream, lease.ID) }, err
		}
		return func() error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			stream, err := leases.LeaseKeepAlive(ctx)
			if err != nil {
				return err
			}
			return renewOn(stream, lease.ID)
		}, nil
	}
}

func renewOn(stream pb.Lease_LeaseKeepAliveClient, id int64) error {
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: id}); err != nil {
		return err
	}
	reply, err := stream.Recv()
	if err == nil && reply.TTL <= 0 {
		err = errors.New("a lease expired between its renewals: choose a longer --period")
	}
	return err
}

func (l *grpcLoads) watch(ctx context.Context, conn *grpc.ClientConn, i int) (func() error, error) {
	request := &pb.PutRequest{Key: make([]byte, l.size), Value: RandomValue(l.valueSize, l.seed)}
	SetKey(request.Key, i)
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	receive := func() error {
		reply, err := stream.Recv()
		if reply.GetCanceled() {
			return errors.New("the watch was cancelled: " + reply.CancelReason)
		}
		return err
	}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: request.Key}}}); err != nil {
		return nil, err
	}
	return func() error {
		if _, err := pb.NewKVClient(conn).Put(ctx, request); err != nil {
			return err
		}
		return receive()
	}, receive()
}
