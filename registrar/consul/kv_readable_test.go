package consul

import (
	"context"
	"net/http"
	"strconv"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// actAs makes the named user the caller of all requests.
func (r *rig) actAs(user string) {
	cfg := &r.api.Load().cfg
	cfg.Client, cfg.Identify = r.member.Login(r.T, user), func(q *http.Request, token string) context.Context {
		return fairshare.WithUser(r.cfg.Identify(q, token), func(context.Context) string { return user })
	}
}

func TestListingsHaveOnlyWhatTheCallerMayRead(t *testing.T) {
	inBubble(t, func(r *rig) {
		for _, key := range []string{"config/shop/limit?flags=7", "config/shopfloor/secret", "config/tax/rate", "config/drop/box"} {
			r.do("PUT kv/" + key + " 1").is(200)
		}
		root := r.member.EnableAuth(r.T, "shop")
		membertest.Grant(r.T, root, "shop", authpb.Permission_READWRITE, "config/shop/")
		membertest.Grant(r.T, root, "shop", authpb.Permission_READ, "config/tax/", "/muster/")
		membertest.Grant(r.T, root, "shop", authpb.Permission_WRITE, "config/drop/")
		r.actAs("shop")
		r.pass(15 * time.Second) // until the catalog, which has no login, is stale

		r.do("GET kv/config/shop?recurse").is(200, `"Key":"config/shop/limit","Flags":7`, "!secret")
		r.do("GET kv/config/?keys&separator=/").is(200, `=["config/shop/","config/tax/"]`)
		r.do("GET kv/?keys").is(200, `=["config/shop/limit","config/tax/rate"]`)
		r.do("GET kv/config/shopfloor/?recurse").is(404)
		r.do("GET kv/config/shopfloor/secret").is(403)
		r.do("DELETE kv/config/shop?recurse").is(403)
		r.txn(keyOp{Verb: verbGetTree, Key: "config/shop"}).is(403)

		before := r.do("GET kv/config/?keys")
		all, none := r.watch("kv/config/?keys&"), r.watch("kv/config/shopfloor/?keys&wait=10s&")
		must.Get(root.Put(r.Context(), "config/shopfloor/secret", nil))
		r.blocked(all, none)
		if r.do("GET kv/config/?keys").index() != before.index() {
			r.Error("a hidden write has changed the index")
		}
		must.Get(root.Delete(r.Context(), "config/tax/", sdk.WithPrefix()))
		r.woken(all).is(200, `=["config/shop/limit"]`).after(before)
		(<-none).is(404)

		before = r.do("GET kv/config/?keys")
		must.Get(root.Put(r.Context(), "other", nil))
		membertest.Grant(r.T, root, "shop", authpb.Permission_READ, "config/drop/")
		r.immediately("GET kv/config/?keys&index="+before.index()).is(200, "config/drop/box").after(before)
	})
}

func TestFlagsNeedNoGrantOfTheirOwn(t *testing.T) {
	inBubble(t, func(r *rig) {
		session := keyspace.NewSessionID("app")
		r.putSession(session, true)
		root := r.member.EnableAuth(r.T, "app")
		membertest.Grant(r.T, root, "app", authpb.Permission_READWRITE, "app/")
		membertest.Grant(r.T, root, "app", authpb.Permission_READ, "other/")
		r.actAs("app")
		r.do("PUT kv/app/.lock?flags=7&acquire="+session).is(200, "=true")
		r.do("GET kv/app/.lock").is(200, `"Flags":7`)
		if _, err := r.api.Load().cfg.Client.Put(r.Context(), flagsPrefix+"other/a", nil); err == nil {
			r.Error("the user wrote the flags of a key that it may only read")
		}
	})
}

func TestADeletionRaisesTheIndexHoweverShortTheWait(t *testing.T) {
	inBubble(t, func(r *rig) {
		session := keyspace.NewSessionID("")
		r.putSession(session, true)
		r.do("PUT kv/a/b 1")
		before := map[string]answer{}
		for _, path := range []string{"kv/a/b?", "kv/a/?recurse&", "session/list?", "session/info/" + session + "?"} {
			before[path] = r.do("GET " + path).is(200)
		}
		r.do("DELETE kv/a/b")
		must.Get(r.direct.Delete(r.Context(), keyspace.ConsulSessions+session))
		// With a wait that has already passed, no watch can report the deletion.
		a := r.api.Load()
		for _, k := range []keyRange{{"a/b", false}, {"a/", true}} {
			index := must.Get(strconv.ParseInt(before["kv/a/?recurse&"].index(), 10, 64))
			if l := must.Get(a.awaitListing(r.Context(), k, detail{}, blocking{index: index})); l.index <= index {
				r.Errorf("%v: index %d after the deletion; want more than %d", k, l.index, index)
			}
		}
		for path, earlier := range before {
			r.do("GET " + path + "wait=1ns&index=" + earlier.index()).after(earlier)
		}
	})
}
