package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/load/h2load"
)

const (
	grantMethod     = "/etcdserverpb.Lease/LeaseGrant"
	revokeMethod    = "/etcdserverpb.Lease/LeaseRevoke"
	keepAliveMethod = "/etcdserverpb.Lease/LeaseKeepAlive"
)

func leaseCommand() *cobra.Command {
	var o options
	var ttl int64
	cmd := &cobra.Command{
		Use:     "lease",
		Short:   "Renew leases, with one lease and one stream per client",
		Args:    cobra.NoArgs,
		PreRunE: o.preRun,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if ttl < 1 {
				return usagef("--ttl %d: use 1 or more seconds", ttl)
			}
			return o.keepAlive(cmd, ttl)
		},
	}
	o.addFlags(cmd.Flags(), "keep-alives")
	cmd.Flags().Float64Var(&o.rate, "rate", 0, "maximum keep-alives per second (0: unlimited)")
	cmd.Flags().Int64Var(&ttl, "ttl", 600, "lease TTL in seconds")
	return cmd
}

// keepAlive grants one lease per client, renews the leases, and revokes them.
func (o *options) keepAlive(cmd *cobra.Command, ttl int64) (err error) {
	// Start the lease IDs at a random number to avoid collisions with existing leases.
	base := rand.Int64N(1<<62) + 1
	ctx, stop := Interruptible(cmd)
	defer stop()
	if err := o.eachLease(ctx, grantMethod, func(dst []byte, i int64) []byte {
		return pbwire.AppendInt(pbwire.AppendInt(dst, 1, ttl), 2, base+i)
	}); err != nil {
		return fmt.Errorf("grant leases: %w", err)
	}
	defer func() {
		// Revoke the leases even after an interrupt.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		if rerr := o.eachLease(ctx, revokeMethod, func(dst []byte, i int64) []byte {
			return pbwire.AppendInt(dst, 1, base+i)
		}); rerr != nil {
			err = errors.Join(err, fmt.Errorf("revoke leases: %w", rerr))
		}
	}()
	cfg := o.load(keepAliveMethod)
	cfg.Stream = true
	cfg.Next = func(conn int) func(int, []byte) []byte {
		first := int64(conn*(o.clients/o.conns) + min(conn, o.clients%o.conns))
		return func(client int, dst []byte) []byte {
			return pbwire.AppendInt(dst, 1, base+first+int64(client))
		}
	}
	cfg.Receive = func(int) func(int, []byte, time.Duration) error {
		return func(_ int, msg []byte, _ time.Duration) error { return checkTTL(msg) }
	}
	return o.measure(cmd, "lease keep-alive", cfg)
}

// eachLease calls a method once for each client's lease.
func (o *options) eachLease(ctx context.Context, method string, request func(dst []byte, i int64) []byte) error {
	var n atomic.Int64
	r, err := h2load.Run(ctx, h2load.Config{
		Addrs: o.addrs, Access: o.access, Conns: min(o.conns, 4), Clients: min(o.clients, 100), Total: o.clients, Method: method,
		Next: func(int) func(int, []byte) []byte {
			return func(_ int, dst []byte) []byte { return request(dst, n.Add(1)-1) }
		},
	})
	switch {
	case err != nil:
		return err
	case r.Failed() > 0:
		return errors.New(r.FirstError())
	default:
		return ctx.Err()
	}
}

var errLeaseGone = errors.New("the lease has expired or was revoked")

// checkTTL returns an error unless an encoded LeaseKeepAliveResponse has a positive TTL.
func checkTTL(msg []byte) error {
	const fieldTTL = 3
	for len(msg) > 0 {
		num, typ, n := protowire.ConsumeTag(msg)
		if n < 0 {
			return protowire.ParseError(n)
		}
		msg = msg[n:]
		if num == fieldTTL && typ == protowire.VarintType {
			if ttl, n := protowire.ConsumeVarint(msg); n > 0 && ttl > 0 {
				return nil
			}
			return errLeaseGone
		}
		if n = protowire.ConsumeFieldValue(num, typ, msg); n < 0 {
			return protowire.ParseError(n)
		}
		msg = msg[n:]
	}
	return errLeaseGone
}
