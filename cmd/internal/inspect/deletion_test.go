package inspect

import (
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestTheLastDeletionIsOneThatUndoReverses(t *testing.T) {
	t.Parallel()
	m, ctx := startMember(t), t.Context()
	remove := func(key string, options ...clientv3.OpOption) int64 {
		m.put(key, "x", options...)
		return must.Get(m.Delete(ctx, key)).Header.Revision
	}
	find := func(who *member, prefix string) int64 {
		return get[lastDeletion](who, "deletion?prefix="+prefix).DeletedRev
	}

	remove("/a/z")
	setting, own := remove("/a/setting"), remove("/muster/note")
	remove("/a/locks/1", clientv3.WithLease(must.Get(m.Grant(ctx, 600)).ID))
	expect(t, fmt.Sprint(setting, setting, own, 0),
		find(m, "/a/"), find(m, "/"), find(m, "/muster/"), find(m, "/a/locks/"))

	root, ann := m.enableUsers("/a/z")
	expect(t, fmt.Sprint(setting-2), find(ann, "/"))

	must.Get(root.Compact(ctx, setting))
	expect(t, "0", find(root, "/a/"))
}
