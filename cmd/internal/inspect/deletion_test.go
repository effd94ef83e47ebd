package inspect

import (
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestTheLastDeletionIsOneThatUndoReverses(t *testing.T) {
	slot.Parallel(t)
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

func TestTheLastDeletionMayBeOfAKeyThatWasWrittenAgain(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	leased := clientv3.WithLease(must.Get(m.Grant(ctx, 600)).ID)
	remove := func(key string, options ...clientv3.OpOption) int64 {
		m.put(key, "good", options...)
		return must.Get(m.Delete(ctx, key)).Header.Revision
	}
	find := func(prefix string) int64 { return get[lastDeletion](m, "deletion?prefix="+prefix).DeletedRev }

	remove("r/old")
	remove("r/a")
	deleted := remove("r/a")
	m.put("r/a", "default")
	m.put("r/a", "edited")
	m.put("r/new", "x")

	// Undo skips a key that had a lease, and one that has a lease now.
	remove("r/had", leased)
	m.put("r/had", "x")
	remove("r/has")
	m.put("r/has", "x", leased)
	remove("r/marker") // there is nothing to undo if the same value returns
	m.put("r/marker", "good")
	expect(t, fmt.Sprint(deleted, deleted, 0), find("r/"), find("r/a"), find("r/new"))

	must.Get(m.Compact(ctx, deleted-1))
	expect(t, fmt.Sprint(deleted), find("r/"))

	must.Get(m.Compact(ctx, deleted))
	expect(t, "0", find("r/"))
}
