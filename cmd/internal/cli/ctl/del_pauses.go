package ctl

import (
	"context"
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/sdk"
)

// warnOfEndedPauses names each queue whose pause a delete has removed. It reads the deleted keys from
// the history, and gives up silently if it cannot, because the delete has succeeded.
func (v *invocation) warnOfEndedPauses(ctx context.Context, req *pb.DeleteRangeRequest, resp *pb.DeleteRangeResponse) {
	if resp.GetDeleted() == 0 || v.isEtcdctl() {
		return
	}
	if len(req.GetRangeEnd()) == 0 {
		v.warnIfPause(string(req.GetKey()))
		return
	}

	ctx, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
	defer cancel()
	read := &pb.RangeRequest{
		Key: req.GetKey(), RangeEnd: req.GetRangeEnd(),
		Revision: resp.GetHeader().GetRevision() - 1, KeysOnly: true, Limit: 5000,
	}
	for {
		page, _ := invoke(ctx, v, pb.NewKVClient, pb.KVClient.Range, read)
		var key string
		for _, kv := range page.GetKvs() {
			key = string(kv.GetKey())
			v.warnIfPause(key)
		}
		if !page.GetMore() {
			return
		}

		read.Key = []byte(key + "\x00")
		if id := queueitem.IDOf(key); queueitem.IsID(id) && id != key { // skip the other items
			read.Key = []byte(sdk.PrefixEnd(strings.TrimSuffix(key, id)))
		}
	}
}

func (v *invocation) warnIfPause(key string) {
	if name, ok := strings.CutSuffix(key, "/"+queueitem.PauseKey); ok {
		fmt.Fprintf(v.err, "Warning: this ended the pause of queue %s, so its next items will be delivered. "+
			"To pause it again, run %s. 'queue cancel --all' purges a queue and keeps its pause.\n",
			termescape.Text(name), termescape.Command("muster ctl queue pause %s", termescape.ShellArgs(name)))
	}
}
