package ctl

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/base/retry"
)

// retryInterval is the delay before a failed renewal is retried.
const retryInterval = 200 * time.Millisecond

func leaseKeepAliveCommand(g *globals) *cobra.Command {
	var once bool
	cmd := &cobra.Command{
		Use:   "keep-alive ID",
		Short: "Keep renewing a lease until interrupted, or renew it once with --once",
		Long: `Renew a lease every third of its TTL and print each renewal, until Ctrl-C or until the lease no
longer exists. On exit the lease is not revoked; it expires after its TTL.`,
		Example: `  muster ctl lease keep-alive 694d7a3f2b1c9e05
  muster ctl lease keep-alive 694d7a3f2b1c9e05 --once`,
		RunE: g.runPrinting(keepAliveResult{}, func(ctx context.Context, v *invocation, args []string) error {
			id, err := leaseID(args, "lease keep-alive command needs lease ID as argument")
			if err != nil {
				return err
			}
			conn, err := v.conn(ctx)
			if err != nil {
				return err
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			if !once {
				return v.keepAlive(ctx, conn, id)
			}
			resp, err := v.renew(ctx, conn, id)
			if err == nil && resp.GetTTL() <= 0 {
				err = &failure{code: exitConnection, text: "etcdserver: requested lease not found", hint: adviceLeaseNotFound}
			}
			if err != nil {
				return wrapFailure(exitConnection, "", err)
			}
			return v.print(keepAliveResult{resp})
		}),
	}
	cmd.Flags().BoolVar(&once, "once", false, "renew the lease once and exit")
	return cmd
}

// keepAlive renews the lease until ctx is done or the lease ends. It retries failures for as long
// as the lease may still exist.
func (v *invocation) keepAlive(ctx context.Context, conn grpc.ClientConnInterface, id int64) error {
	var deadline time.Time
	for {
		sent := time.Now()
		resp, err := v.renew(ctx, conn, id)
		pause := retryInterval
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err != nil && time.Now().After(deadline):
			return wrapFailure(exitConnection, "", err)
		case err != nil:
			fmt.Fprintf(v.err, "Warning: cannot renew the lease: %s; trying again\n", message(err))
		case resp.GetTTL() <= 0:
			if v.g.format == "simple" {
				_, err = fmt.Fprintf(v.out, "lease %016x expired or revoked.\n", id)
			}
			return err
		default:
			ttl := time.Duration(resp.GetTTL()) * time.Second
			deadline = sent.Add(ttl)
			pause = ttl / 3
			if err := v.print(keepAliveResult{resp}); err != nil {
				return err
			}
		}
		if !retry.Sleep(ctx, pause) {
			return context.Cause(ctx)
		}
	}
}

// renew renews the lease once. A TTL of 0 in the response means that the lease no longer exists.
func (v *invocation) renew(ctx context.Context, conn grpc.ClientConnInterface, id int64) (*pb.LeaseKeepAliveResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
	if err != nil {
		return nil, err
	}
	// If Send fails, Recv returns the reason.
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: id}); err == nil {
		err = stream.CloseSend()
		if err != nil && !errors.Is(err, context.Canceled) {
			return nil, err
		}
	}
	return stream.Recv()
}
