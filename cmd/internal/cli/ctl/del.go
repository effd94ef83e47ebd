package ctl

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace"
)

// rangeDeleteDelay is how long del waits before it deletes a range of keys, so that the user can
// cancel. The --range flag skips the wait.
const rangeDeleteDelay = 2 * time.Second

// delFlags holds the flags of del, which is both a command and an operation in the input of txn.
type delFlags struct {
	prefix, fromKey, ranged, prevKV, system bool
}

func (o *delFlags) register(f *pflag.FlagSet) {
	f.BoolVar(&o.prefix, "prefix", false, "select all keys with the prefix KEY")
	f.BoolVar(&o.fromKey, "from-key", false, "select all keys greater than or equal to KEY, in byte order")
	f.BoolVar(&o.ranged, "range", false, "delete a range immediately, without the two-second delay that allows cancelling")
	f.BoolVar(&o.prevKV, "prev-kv", false, "also print the deleted keys and values")
	f.BoolVar(&o.system, systemFlag, false, "also delete Muster's own keys under "+keyspace.Root)
}

func delCommand(g *globals) *cobra.Command {
	var o delFlags
	var undo syncFlags
	cmd := &cobra.Command{
		Use:   "del KEY [RANGE_END]",
		Short: "Delete a key or a range of keys",
		Long: `Delete a key, or the keys from KEY up to but not including RANGE_END, and print the number of
deleted keys.

Two arguments mean a range, not two keys. To guard against that mistake, the command waits two
seconds before it deletes a range, so that you can cancel with Ctrl-C. --range skips the delay.

Muster's own keys under /muster/ are kept, unless the range lies inside /muster/ or --include-system
is given. Under the name etcdctl, the command deletes the whole range, as etcd's does. After deleting
such keys, it prints the 'undo' command that brings them back.

Deleting a queue's keys also ends its pause, with a warning. 'queue cancel --all' keeps the pause.`,
		Example: `  muster ctl del greeting
  muster ctl del worker/ --prefix --prev-kv
  muster ctl del --range a c                        # a, ab, b, ..., not c`,
		PreRun: undo.record,
		RunE: g.runForResult(delResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			req, err := o.request(args)
			if err != nil {
				return nil, err
			}
			if len(args) > 1 && !o.ranged {
				fmt.Fprintf(v.err, "Warning: Keys between %q and %q will be deleted. Please interrupt the command within next 2 seconds to cancel. "+
					"You can provide `--range` flag to avoid the delay.\n", args[0], args[1])
				if err := v.waitBeforeDelete(ctx); err != nil {
					return nil, err
				}
			}
			if parts := o.aroundSystem(req, v.isEtcdctl()); parts != nil {
				resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Txn, parts)
				if err != nil {
					return nil, err
				}
				v.noteSystemKept()
				joined := joinDeletes(resp)
				v.warnOfEndedPauses(ctx, req, joined)
				return delResult{joined}, nil
			}
			resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.DeleteRange, req)
			if err != nil {
				return nil, err
			}
			undo.warnIfSystem(v, req, resp.Deleted, resp.Header.GetRevision())
			v.warnOfEndedPauses(ctx, req, resp)
			return delResult{resp}, nil
		}),
	}
	o.register(cmd.Flags())
	return cmd
}

// waitBeforeDelete sleeps for rangeDeleteDelay. It returns an error if it is interrupted.
func (v *invocation) waitBeforeDelete(ctx context.Context) error {
	ctx, stop := v.interruptible(ctx)
	defer stop()
	if retry.Sleep(ctx, rangeDeleteDelay) {
		return nil
	}
	fmt.Fprintln(v.err, "Nothing was deleted.")
	return context.Cause(ctx)
}

func (o *delFlags) request(args []string) (*pb.DeleteRangeRequest, error) {
	if len(args) == 0 || len(args) > 2 {
		return nil, badArgs("del command needs one argument as key and an optional argument as range_end")
	}
	key, end, err := keyRange(args, o.prefix, o.fromKey)
	if err != nil {
		return nil, err
	}
	return &pb.DeleteRangeRequest{Key: key, RangeEnd: end, PrevKv: o.prevKV}, nil
}
