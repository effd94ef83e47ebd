package consul

import (
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

func TestKeysWithARoleThatCannotUseFlags(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.member.ReplaceAtLevel(r.T, 3) // as in etcd, a grant on a key does not include its flags
		r.pass(time.Second)
		r.do("PUT kv/app/a?flags=7 1").is(200)
		root := r.member.EnableAuth(r.T, "app")
		membertest.Grant(r.T, root, "app", authpb.Permission_READWRITE, "app/")
		r.api.Load().cfg.Client = r.member.Login(r.T, "app")
		r.do("GET kv/app/a").is(200, `"Flags":0,"Value":"MQ=="`)
		r.do("PUT kv/app/a?flags=7 2").is(403, flagsPrefix+"app/a")
		r.do("PUT kv/app/a 3").is(200, "=true")
		r.do("GET kv/app/a?raw").is(200, "=3")
		r.do("DELETE kv/app/a?cas=1").is(200, "=false")
		r.do("DELETE kv/app/a").is(200, "=true")
		r.do("GET kv/app/a").is(404)
		for _, line := range []string{"GET kv/other", "GET kv/?keys", "PUT kv/other 1", "DELETE kv/other", "DELETE kv/?recurse"} {
			r.do(line).is(403, "Permission denied", "!flags")
		}
	})
}

func TestConditionalAndRecursiveDeletes(t *testing.T) {
	inBubble(t, func(r *rig) {
		for _, key := range []string{"a?flags=1", "ab?flags=2", "b?flags=3", "-c"} {
			r.do("PUT kv/" + key + " 1").is(200)
		}
		index := r.do("GET kv/a").index()
		r.do("DELETE kv/a?cas="+index).is(200, "=true")
		r.do("DELETE kv/a?cas="+index).is(200, "=true") // the key is already deleted
		r.do("DELETE kv/ab?cas="+index).is(200, "=false")
		r.do("PUT kv/a?cas="+index+" 2").is(200, "=false")
		r.do("PUT kv/ab?cas=18446744073709551615 2").is(200, "=false")
		r.do("GET kv/?recurse").is(200, `"Key":"-c","Flags":0`, `"Key":"ab","Flags":2`, `"Key":"b","Flags":3`)
		r.do("DELETE kv/a?recurse").is(200)
		r.do("GET kv/?keys").is(200, `=["-c","b"]`)
		r.do("GET kv/a?keys").is(404)
		if left := must.Get(r.direct.Get(r.Context(), flagsPrefix, sdk.WithPrefix())); len(left.KVs) != 1 {
			r.Errorf("flags of deleted keys are left: %v", left.KVs)
		}
		r.do("GET kv/b?ns=shop").is(400, "namespaces")
		r.do("GET kv/b?recurse=maybe").is(400, "recurse")
		r.do("GET kv/b?index=x").is(400, "index")
		if policy := r.do("GET kv/b?raw").Header().Get("Content-Security-Policy"); policy != "sandbox" {
			r.Errorf("a raw value has the policy %q", policy)
		}
	})
}

func TestAKeyQueryMissesNothingBetweenRequests(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.do("PUT kv/a 1")
		first := r.do("GET kv/a")
		r.do("PUT kv/a 2")
		second := r.immediately("GET kv/a?raw&index="+first.index()).is(200, "=2").after(first)
		r.do("DELETE kv/a")
		r.immediately("GET kv/a?index=" + second.index()).is(404).after(second)

		r.do("PUT kv/a 3")
		q := r.watch("kv/a?")
		r.do("PUT kv/ab 1")
		r.blocked(q)
		r.cfg.Client.Close() // the watch fails
		r.pass(time.Second)
		r.woken(q).is(500)
	})
}
