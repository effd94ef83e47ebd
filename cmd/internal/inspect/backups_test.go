package inspect

import (
	"fmt"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestBackupIsLateFromTheEndOfItsLease(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	session := must.Get(concurrency.NewSession(m.Client, concurrency.WithTTL(600)))
	for id, grace := range map[string]time.Duration{"hasty": time.Nanosecond, "patient": time.Hour} {
		if err := concurrency.NewMutex(session, backupstatus.LockName(id)).Lock(t.Context()); err != nil {
			t.Fatal(err)
		}
		m.put(backupstatus.Key(id), string(backupstatus.Encode(backupstatus.Record{Lease: int64(session.Lease()), LateAfter: grace})))
	}
	m.awaitProblems()
	before := time.Now()
	if err := session.Close(); err != nil {
		t.Fatal(err)
	}
	if p := m.awaitProblems("backup_late/hasty")[0]; p.AtLeast || p.Since.Before(before.Truncate(time.Second)) {
		t.Errorf("the problem began at %+v, but the lease ended at %v", p.Start, before)
	}

	ops := []clientv3.Op{clientv3.OpPut(backupstatus.Key("junk"), "{"), clientv3.OpPut(backupstatus.Key("not an ID"), `{"v":1}`)}
	for i := range maxBackups {
		ops = append(ops, clientv3.OpPut(backupstatus.Key(fmt.Sprint("z", i)), `{"v":2}`))
	}
	m.commit(ops...)
	m.awaitProblems("backup_late/hasty")
	hasNote := func(m *member, kind string) bool {
		return slices.ContainsFunc(get[Problems](m, "problems").Missing, func(p phrase.Phrase) bool { return p.Kind == kind })
	}
	root, ann := m.enableUsers("/shop/")
	ann.awaitProblems()
	for _, kind := range []string{"missing.malformed", "missing.backups"} {
		if !hasNote(root, kind) || hasNote(ann, kind) {
			t.Errorf("root must get the note %s, and ann must not", kind)
		}
	}
}
