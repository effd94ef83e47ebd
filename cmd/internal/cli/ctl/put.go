package ctl

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// putFlags holds the flags of put, which is both a command and an operation in the input of txn.
type putFlags struct {
	lease                            string
	prevKV, ignoreValue, ignoreLease bool
}

func (o *putFlags) register(f *pflag.FlagSet) {
	f.StringVar(&o.lease, "lease", "0", "ID of the lease to attach the key to, as 'muster ctl lease' takes it")
	f.BoolVar(&o.prevKV, "prev-kv", false, "also print the previous key and value")
	f.BoolVar(&o.ignoreValue, "ignore-value", false, "keep the key's current value")
	f.BoolVar(&o.ignoreLease, "ignore-lease", false, "keep the key's current lease")
}

func putCommand(g *globals) *cobra.Command {
	var o putFlags
	cmd := &cobra.Command{
		Use:   "put KEY [VALUE]",
		Short: "Write a key",
		Long: `Write a key. Without VALUE, the value is read from standard input.

Put '--' before a value that begins with '-'.`,
		Example: `  muster ctl put greeting hello
  muster ctl put offset -- -1
  muster ctl put config < config.yaml

  # a key that is deleted when its lease ends
  muster ctl put worker/7 busy --lease 694d7a3f2b1c9e05

  # attach an existing key to another lease and keep its value
  muster ctl put worker/7 --ignore-value --lease 694d7a3f2b1c9e06`,
		RunE: g.runForResult(putResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			req, err := o.request(args, v.in)
			if err != nil {
				return nil, err
			}
			resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Put, req)
			return putResult{resp}, err
		}),
	}
	o.register(cmd.Flags())
	return cmd
}

// request builds the put request. If args has no value, the value is read from the given reader.
func (o *putFlags) request(args []string, in io.Reader) (*pb.PutRequest, error) {
	const usage = "put command needs 1 argument and input from stdin or 2 arguments"
	switch {
	case len(args) == 0:
		return nil, badArgs(usage)
	case len(args) > 2:
		return nil, &failure{code: exitArgs, text: usage, hint: fmt.Sprintf("got %d arguments; quote the value if it contains spaces", len(args))}
	}
	req := &pb.PutRequest{Key: []byte(args[0]), PrevKv: o.prevKV, IgnoreValue: o.ignoreValue, IgnoreLease: o.ignoreLease}
	switch {
	case o.ignoreValue && len(args) > 1:
		return nil, badArgs("put command needs only 1 argument when 'ignore-value' is set")
	case o.ignoreValue:
	case len(args) == 2:
		req.Value = []byte(args[1])
	default:
		value, err := io.ReadAll(in)
		if err != nil || len(value) == 0 {
			return nil, badArgs(usage)
		}
		req.Value = value
	}
	id, err := parseLeaseID(o.lease)
	if err != nil {
		return nil, badArgs("bad lease ID (%v), expecting ID in Hex", err)
	}
	req.Lease = id
	return req, nil
}
