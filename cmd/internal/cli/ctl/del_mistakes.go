package ctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// rangeDeleteDelay is how long etcdctl's del waits before it deletes a range of keys, so that the
// user can cancel. The --range flag skips the wait.
const rangeDeleteDelay = 2 * time.Second

// waitBeforeDelete sleeps for rangeDeleteDelay. It returns an error if it is interrupted.
func (v *invocation) waitBeforeDelete(ctx context.Context, from, end string) error {
	fmt.Fprintf(v.err, "Warning: Keys between %q and %q will be deleted. "+
		"Please interrupt the command within next 2 seconds to cancel. "+
		"You can provide `--range` flag to avoid the delay.\n", from, end)
	ctx, stop := v.interruptible(ctx)
	defer stop()
	if retry.Sleep(ctx, rangeDeleteDelay) {
		return nil
	}
	fmt.Fprintln(v.err, "Nothing was deleted.")
	return context.Cause(ctx)
}

// refuseMistake returns an error if a valid del would probably delete more than was meant. Under the
// name etcdctl it refuses nothing.
func (o *delFlags) refuseMistake(ctx context.Context, v *invocation, args []string) error {
	switch {
	case v.isEtcdctl():
	case len(args) > 1 && !o.ranged:
		return &failure{
			code: exitArgs,
			text: fmt.Sprintf("two arguments mean all keys from %q up to %q, not two keys", args[0], args[1]),
			hint: "nothing was deleted; delete each key with its own del, or add --range to delete the range",
		}
	case o.prefix && !o.literal && keysync.SuggestsFolder(args[0], args[0]+"/"):
		return v.checkBesideFolder(ctx, args[0])
	}
	return nil
}

// checkBesideFolder returns an error if prefix seems to be the name of a folder, and also matches
// keys beside that folder. It passes a user who may delete the keys but not read them.
func (v *invocation) checkBesideFolder(ctx context.Context, prefix string) error {
	first := func(limit int64, from, end string) *pb.RequestOp {
		read := &pb.RangeRequest{Key: []byte(from), RangeEnd: []byte(end), Limit: limit, KeysOnly: true}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: read}}
	}
	const sample = 1000
	folder := prefix + "/"
	after := sdk.PrefixEnd(folder)
	resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Txn, &pb.TxnRequest{Success: []*pb.RequestOp{
		first(sample, prefix+"\x00", folder), first(1, folder, after), first(sample, after, sdk.PrefixEnd(prefix)),
	}})
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return nil
	} else if err != nil {
		return err
	}

	var keys []string
	for _, part := range resp.GetResponses() {
		for _, kv := range part.GetResponseRange().GetKvs() {
			// A wider delete keeps Muster's own keys, unless a flag asks for them.
			key := string(kv.GetKey())
			if !strings.HasPrefix(key, keysync.SystemPrefix) || strings.HasPrefix(prefix, keysync.SystemPrefix) {
				keys = append(keys, key)
			}
		}
	}
	beside := slices.IndexFunc(keys, func(key string) bool { return !strings.HasPrefix(key, folder) })
	if beside < 0 || !slices.ContainsFunc(keys, func(key string) bool { return keysync.SuggestsFolder(prefix, key) }) {
		return nil
	}
	return &failure{
		code: exitArgs,
		text: fmt.Sprintf("the prefix %s lacks a slash, so it also matches keys beside that folder, such as %s",
			keysync.Display(prefix), keysync.Display(keys[beside])),
		hint: "nothing was deleted; " + slashRemedy,
	}
}
