package inspect

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestMomentNeverSubstitutesAnotherRevision(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	m.put("k", "a")
	first := "moment?at=" + time.Now().UTC().Format(time.RFC3339Nano)
	m.put("k", "b")
	m.put("k", "c")
	_, ann := m.enableUsers() // ann may read no key
	expect(t, "2 4 3", get[Moment](ann, first).Rev, get[Moment](ann, "moment?at=1ns").Rev, get[Moment](ann, "moment?rev=3").Rev)
	must.Get(m.as("root").Compact(t.Context(), 3))
	for route, want := range map[string]string{
		first: "past_compacted", "moment?rev=2": "past_compacted", "moment?rev=5": "future", "moment?at=1h": "past_unborn",
		"moment?at=0001-01-01T00:00:00Z": "past_unborn", "moment?at=9999-01-01T00:00:00Z": "past_future",
		"moment?at=noon": "parameter", "moment?at=1s&rev=3": "parameter",
	} {
		expect(t, route+" refused."+want, route, get[ErrorBody](ann, route).Kind)
	}
	for _, other := range []string{"cluster=1", "history=1-1"} {
		expect(t, "refused.unavailable", get[ErrorBody](ann, "moment?at=1h&"+other).Kind)
	}
	refusal := get[ErrorBody](ann, first)
	expect(t, "3 true", refusal.Args["oldest"], get[Moment](ann, "moment?at="+refusal.Args["reach"]).Rev >= 3)
}

func TestAnUnknownTimeNamesTheMembersThatDidNotAnswer(t *testing.T) {
	slot.Parallel(t)
	insight := make(chan *server.Insight, 1)
	startMember(t, func(cfg *server.Config) {
		cfg.Background = append(cfg.Background, func(_ context.Context, local server.InProcess) error {
			insight <- local.Insight()
			return nil
		})
	})
	a := &API{member: <-insight}
	a.node = a.member.Node()
	view := *a.node.View()
	view.Members = []membership.Member{{ID: a.node.ID() + 1, Name: "absent"}}
	r, now := &reader{view: &view, NewestRev: 5}, time.Now()
	_, exact := a.revisionAt(t.Context(), r, moment.Moment{Time: now})
	if exact == nil || !strings.Contains(exact.Error(), "absent, which did not answer. Try again") {
		t.Errorf("got %v", exact)
	}
}

func TestPlacesOfSeveralMembersAreMerged(t *testing.T) {
	type places = []journal.Place
	earlier := time.Unix(5, 0)
	for name, c := range map[string]struct {
		places places
		want   string
	}{
		"a lagging member":             {places{{Rev: 3}, {Rev: 7, Next: 8}}, "7 true false"},
		"only lagging members":         {places{{Rev: 3}, {Rev: 7}}, "7 false false"},
		"a gap":                        {places{{Rev: 3, Next: 9}}, "3 false false"},
		"two halves":                   {places{{Rev: 7}, {Next: 8}}, "7 true false"},
		"a member that joined later":   {places{{Rev: 20, Next: 21}, {Rev: 7, Next: 8}}, "7 true false"},
		"exact beats coarse":           {places{{Rev: 3, Next: 9, AsOf: earlier}, {Rev: 7, Next: 8}}, "7 true false"},
		"coarse beats a lagging bound": {places{{Rev: 3, Next: 9, AsOf: earlier}, {Rev: 5}}, "3 true true"},
		"no answers":                   {nil, "0 false false"},
	} {
		p := mergePlaces(c.places, 100)
		expect(t, name+" "+c.want, name, p.Rev, settled(p, 100), !p.AsOf.IsZero())
	}
}

func TestExplainKeyLeadsToDeletedKeysBelow(t *testing.T) {
	slot.Parallel(t)
	m, ctx := startMember(t), t.Context()
	for _, key := range []string{"/app/secret", "/app/open/a", "/app/open/b", "/apple", "/app/open/c", "/it's/a"} {
		m.put(key, "v")
	}
	lease := must.Get(m.Grant(ctx, 600)).ID
	m.put("/locks/a", "", clientv3.WithLease(lease))
	must.Get(m.Delete(ctx, "/app/open/c"))
	wiped := must.Get(m.Delete(ctx, "/app", clientv3.WithPrefix())).Header.Revision
	must.Get(m.Delete(ctx, "/it's/a"))
	must.Get(m.Revoke(ctx, lease))
	root, ann := m.enableUsers("/app/open/")
	must.Get(root.RoleGrantPermission(ctx, "ann", "/app/", "", clientv3.PermissionType(clientv3.PermRead)))
	explain := func(m *member, name string) Explanation { return get[Explanation](m, "explain/key?name="+name) }

	const found = "key.below_deleted(key.below_client) key.below_undo | "
	for _, name := range []string{"/app/", "/app"} {
		e := explain(root, name)
		expect(t, found+"key.below_client key.below_client |", kinds(e))
		undo := e.Summary[1].Args
		expect(t, fmt.Sprint("4 4 /app/ ", wiped-2, wiped), e.Summary[0].Args["count"], undo["count"], undo["prefix"], undo["rev"], undo["until"])
	}
	if text := fmt.Sprint(explain(ann, "/app/")); strings.Contains(text, "secret") || !strings.Contains(text, "3 in the retained") {
		t.Errorf("ann sees %s", text)
	}
	expect(t, found+"key.below_client | bound.limit", kinds(explain(root, "/app/&limit=1")))
	expect(t, `'/it'\''s/'`, explain(root, "/it's/").Summary[1].Args["prefix"])
	expect(t, "key.below_deleted(key.below_lease) | key.below_lease |", kinds(explain(root, "/locks/")))
	expect(t, "key.unknown | |", kinds(explain(root, "/other/")))
	must.Get(root.Compact(ctx, wiped))
	expect(t, "key.below_deleted(key.below_client) | key.below_client | bound.compacted", kinds(explain(root, "/app/")))
}

func TestExplainKeyCountsWhatItsUndoBringsBack(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	del := func(key string) int64 { return must.Get(m.Delete(t.Context(), key)).Header.Revision }
	m.put("/k/early", "v")
	del("/k/early") // before the other keys existed, so no undo brings back all four
	for _, key := range []string{"/k/a", "/k/b", "/k/c"} {
		m.put(key, "v")
	}
	first, _, last := del("/k/a"), del("/k/b"), del("/k/c")
	e := get[Explanation](m, "explain/key?name=/k/&limit=1")
	undo := e.Summary[1].Args
	expect(t, fmt.Sprint("4 3 ", first-1, last), e.Summary[0].Args["count"], undo["count"], undo["rev"], undo["until"])
}

func TestExplainKeyLimitsItsSearch(t *testing.T) {
	slot.Parallel(t)
	m := startMember(t)
	for batch := range 400 {
		var puts []clientv3.Op
		for i := range 128 {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("/a/", batch, "/", i), ""))
		}
		must.Get(m.Txn(t.Context()).Then(puts...).Commit())
	}
	must.Get(m.Delete(t.Context(), "/a/", clientv3.WithPrefix()))
	expect(t, "key.below_deleted(key.below_client) key.below_undo | key.below_client | bound.below", kinds(get[Explanation](m, "explain/key?name=/a/")))
}
