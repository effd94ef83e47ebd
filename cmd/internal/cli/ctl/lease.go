package ctl

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/parse"
)

func leaseCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lease",
		Short: "Manage leases",
		Long: `Manage leases. A lease ends when it is revoked or is not renewed within its TTL, and the keys
attached to it are then deleted. Lease IDs are hexadecimal. An ID of more than 16 digits
is read as decimal, which is how JSON prints it.`,
		Example: `  muster ctl lease grant 60
  muster ctl put worker/7 busy --lease 694d7a3f2b1c9e05
  muster ctl lease keep-alive 694d7a3f2b1c9e05
  muster ctl lease revoke 694d7a3f2b1c9e05`,
	}
	cmd.AddCommand(leaseGrantCommand(g), leaseRevokeCommand(g), leaseTimeToLiveCommand(g), leaseListCommand(g), leaseKeepAliveCommand(g))
	return cmd
}

// parseLeaseID parses a hexadecimal ID, or a decimal one that is too long to be hexadecimal. All IDs
// that Muster chooses are that long.
func parseLeaseID(s string) (int64, error) {
	id, err := strconv.ParseInt(s, 16, 64)
	if decimal, other := strconv.ParseInt(s, 10, 64); err != nil && other == nil {
		return decimal, nil
	}
	return id, err
}

// leaseID parses the single argument of a lease command.
func leaseID(args []string, usage string) (int64, error) {
	if len(args) != 1 {
		return 0, badArgs("%s", usage)
	}
	id, err := parseLeaseID(args[0])
	if err != nil {
		return 0, badArgs("bad lease ID arg (%v), expecting ID in Hex", err)
	}
	return id, nil
}

func leaseGrantCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "grant TTL",
		Short: "Create a lease that expires after TTL seconds unless it is renewed",
		Example: `  muster ctl lease grant 60
  muster ctl lease grant 60 -w json`,
		RunE: g.runForResult(grantResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("lease grant command needs TTL argument")
			}
			ttl, err := strconv.ParseInt(args[0], 10, 64)
			// Also accept a duration such as "30s" or "5m".
			if n, other := parse.Seconds(args[0]); err != nil && other == nil {
				ttl, err = n, nil
			}
			if err != nil {
				return nil, badArgs("bad TTL (%v)", err)
			}
			conn, err := v.conn(ctx)
			if err != nil {
				return nil, err
			}
			resp, err := call(ctx, v, pb.NewLeaseClient(conn).LeaseGrant, &pb.LeaseGrantRequest{TTL: ttl})
			return grantResult{resp}, wrapFailure(exitError, "failed to grant lease (%s)", err)
		}),
	}
}

func leaseRevokeCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "revoke ID",
		Short:   "Revoke a lease and delete its keys",
		Example: `  muster ctl lease revoke 694d7a3f2b1c9e05`,
		RunE: g.runForResult(revokeResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			id, err := leaseID(args, "lease revoke command needs 1 argument")
			if err != nil {
				return nil, err
			}
			conn, err := v.conn(ctx)
			if err != nil {
				return nil, err
			}
			resp, err := call(ctx, v, pb.NewLeaseClient(conn).LeaseRevoke, &pb.LeaseRevokeRequest{ID: id})
			return revokeResult{resp, id}, wrapFailure(exitError, "failed to revoke lease (%s)", err)
		}),
	}
}

func leaseTimeToLiveCommand(g *globals) *cobra.Command {
	var keys bool
	cmd := &cobra.Command{
		Use:   "timetolive ID",
		Short: "Show a lease's remaining time to live and its attached keys",
		Example: `  muster ctl lease timetolive 694d7a3f2b1c9e05
  muster ctl lease timetolive 694d7a3f2b1c9e05 --keys`,
		RunE: g.runForResult(timeToLiveResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			id, err := leaseID(args, "lease timetolive command needs lease ID as argument")
			if err != nil {
				return nil, err
			}
			conn, err := v.conn(ctx)
			if err != nil {
				return nil, err
			}
			resp, err := call(ctx, v, pb.NewLeaseClient(conn).LeaseTimeToLive, &pb.LeaseTimeToLiveRequest{ID: id, Keys: keys})
			return timeToLiveResult{resp, keys}, wrapFailure(exitConnection, "", err)
		}),
	}
	cmd.Flags().BoolVar(&keys, "keys", false, "also list the keys attached to the lease")
	return cmd
}

func leaseListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List all leases",
		Example: `  muster ctl lease list`,
		Args:    noArgs(g),
		RunE: g.runForResult(leasesResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			conn, err := v.conn(ctx)
			if err != nil {
				return nil, err
			}
			resp, err := call(ctx, v, pb.NewLeaseClient(conn).LeaseLeases, &pb.LeaseLeasesRequest{})
			return leasesResult{resp}, wrapFailure(exitConnection, "", err)
		}),
	}
}

// noArgs returns a validator that rejects all arguments.
func noArgs(g *globals) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return report(cmd, g, badArgs("unexpected argument %q", args[0]))
		}
		return nil
	}
}
