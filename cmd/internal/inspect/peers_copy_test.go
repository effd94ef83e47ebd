package inspect

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestMovedMemberKeepsTheHistoryAndTheAuthors(t *testing.T) {
	slot.Parallel(t)
	oldURL, newURL := "http://"+cluster.FreeAddr(t), "http://"+cluster.FreeAddr(t)
	var insight *server.Insight
	old := startMember(t, func(c *server.Config) {
		c.Name, c.ListenPeerURLs, c.StrictReconfigCheck = "old", []string{oldURL}, false
	})
	must.Get(old.RoleAdd(t.Context(), "support"))
	old.put("cfg/limits", "1")
	want := *get[explain.Timeline](old, "explain/key?name=cfg/limits").Events[0].By

	oldID := must.Get(old.MemberAdd(t.Context(), []string{newURL})).Header.MemberId
	moved := startMember(t, func(c *server.Config) {
		c.Name, c.ListenPeerURLs, c.StrictReconfigCheck = "new", []string{newURL}, false
		c.InitialCluster, c.InitialClusterState = "old="+oldURL+",new="+newURL, "existing"
		c.Background = append(c.Background, func(_ context.Context, local server.InProcess) error {
			insight = local.Insight()
			return nil
		})
	})
	cluster.Eventually(t, time.Minute, 10*time.Millisecond, "the copy", func() bool {
		return insight.History.Began().IsZero() && insight.Journal.Missed() == 0
	})

	expectOneGrant := func() {
		t.Helper()
		list := get[Events](moved, "events?kind=access")
		if len(list.Events) != 1 || list.Events[0].From == "" || len(list.Missing) > 0 {
			t.Errorf("got %+v, want the new role with its author's address, and no gap", list)
		}
	}
	expectOneGrant()
	cluster.Eventually(t, time.Minute, 10*time.Millisecond, "the removal", func() bool {
		_, _ = moved.MemberRemove(t.Context(), oldID) // the list shows the outcome
		list, err := moved.MemberList(t.Context(), clientv3.WithSerializable())
		return err == nil && len(list.Members) == 1
	})
	expectOneGrant()

	got := get[explain.Timeline](moved, "explain/key?name=cfg/limits").Events[0].By
	if got == nil || got.Address != want.Address || !got.Time.Equal(want.Time) {
		t.Errorf("got the writer %+v, want %+v", got, want)
	}
}

func TestOnlyRecordsOfTheRegistryAndRecipesAreRoutine(t *testing.T) {
	const id = "7f-0000000000000-000000000000"
	routine := strings.Fields(keyspace.Services + "default/web " + keyspace.Hosts + "h1 q/items/" + id +
		" q/dead/" + id + " q/held/work/1/+" + id + " t/tail t/fence t/log/0001-a t/cursors/billing")
	others := strings.Fields("app/log/level app/tail app/fence app/cursors/size app/items/1 app/" + id + " t/owner " +
		configrecord.OfferKey("app"))

	store := mvcc.New()
	tx := store.Begin()
	tx.Put([]byte("t/tail"), []byte(`{"seq":1,"bytes":1}`), 0)
	tx.Put([]byte("app/tail"), []byte("100"), 0)
	tx.Commit()
	at := must.Get(store.Publish().At(0))
	for _, key := range slices.Concat(routine, others) {
		if got := IsRoutineRecord(at, []byte(key)); got != slices.Contains(routine, key) {
			t.Errorf("%s: got %t", key, got)
		}
	}
}
