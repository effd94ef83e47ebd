package ctl

import (
	"context"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/keyspace"
)

// delFlags holds the flags of del, which is both a command and an operation in the input of txn.
type delFlags struct {
	prefix, fromKey, ranged, prevKV, system, literal bool
}

func (o *delFlags) register(f *pflag.FlagSet) {
	f.BoolVar(&o.prefix, "prefix", false, "select all keys with the prefix KEY")
	f.BoolVar(&o.fromKey, "from-key", false, "select all keys greater than or equal to KEY, in byte order")
	f.BoolVar(&o.ranged, "range", false, "confirm that the two arguments are a range of keys")
	f.BoolVar(&o.prevKV, "prev-kv", false, "also print the deleted keys and values")
	f.BoolVar(&o.system, systemFlag, false, "also delete Muster's own keys under "+keyspace.Root)
	addLiteralFlag(f, &o.literal)
}

func delCommand(g *globals) *cobra.Command {
	var o delFlags
	var undo syncFlags
	cmd := &cobra.Command{
		Use:   "del KEY [RANGE_END]",
		Short: "Delete a key or a range of keys",
		Long: `Delete a key, or the keys from KEY up to but not including RANGE_END, and print the number of
deleted keys.

Two arguments mean a range, not two keys, so they need --range. With --prefix, a KEY such as /shop
needs --literal if it matches both a folder and keys outside /shop/, as it does with /shopping/a.
That check covers the first 1,000 keys on each side of the folder, and needs permission to read.

Muster's own keys under /muster/ are kept, unless the range lies inside /muster/ or --include-system
is given. After deleting such keys, the command prints the 'undo' command that brings them back.

Under the name etcdctl, the command deletes the whole range or prefix, as etcd's does. Without
--range, it first waits two seconds, so that you can cancel a range with Ctrl-C.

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
			if v.isEtcdctl() && len(args) > 1 && !o.ranged {
				err = v.waitBeforeDelete(ctx, args[0], args[1])
			} else {
				err = o.refuseMistake(ctx, v, args)
			}
			if err != nil {
				return nil, err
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

// operation is like request, for a transaction.
func (o *delFlags) operation(args []string, asEtcdctl bool) (*pb.RequestOp, error) {
	req, err := o.request(args)
	if err != nil {
		return nil, err
	}
	if parts := o.aroundSystem(req, asEtcdctl); parts != nil {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: parts}}, nil
	}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: req}}, nil
}
