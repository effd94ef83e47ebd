package ctl

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// rangeDeleteDelay is how long etcdctl's del waits before it deletes a range of keys, so that the
// user can cancel. The --range flag skips the wait.
const rangeDeleteDelay = 2 * time.Second

// confirmRange handles two arguments without --range, which may be meant as two keys. It returns nil
// if the range is to be deleted.
func (v *invocation) confirmRange(ctx context.Context, from, end string) error {
	if !v.isEtcdctl() {
		return &failure{
			code: exitArgs,
			text: fmt.Sprintf("two arguments mean all keys from %q up to %q, not two keys", from, end),
			hint: "nothing was deleted; delete each key with its own command, or add --range to delete the range",
		}
	}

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

// checkBesideFolder returns an error if prefix is the name of a folder without its slash, and also
// matches keys beside that folder. It passes a user who may delete the keys but not read them.
func (v *invocation) checkBesideFolder(ctx context.Context, prefix string) error {
	folder := prefix + "/"
	if prefix == "" || strings.HasSuffix(prefix, "/") || folder == keysync.SystemPrefix {
		return nil // Muster's own folder is kept, unless a flag asks for it
	}

	first := func(from, end string) *pb.RequestOp {
		read := &pb.RangeRequest{Key: []byte(from), RangeEnd: []byte(end), Limit: 1, KeysOnly: true}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: read}}
	}
	afterFolder := sdk.PrefixEnd(folder)
	resp, err := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Txn, &pb.TxnRequest{Success: []*pb.RequestOp{
		first(folder, afterFolder), first(prefix+"\x00", folder), first(afterFolder, sdk.PrefixEnd(prefix)),
	}})
	if errors.Is(err, sdk.ErrPermissionDenied) {
		return nil
	} else if err != nil {
		return err
	}

	found := func(i int) []*mvccpb.KeyValue { return resp.GetResponses()[i].GetResponseRange().GetKvs() }
	beside := append(found(1), found(2)...)
	if len(found(0)) == 0 || len(beside) == 0 {
		return nil
	}
	return &failure{
		code: exitArgs,
		text: fmt.Sprintf("the prefix %s lacks a slash, so it also matches keys beside that folder, such as %s",
			keysync.Display(prefix), keysync.Display(string(beside[0].GetKey()))),
		hint: "nothing was deleted; " + slashRemedy,
	}
}
