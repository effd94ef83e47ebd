package consul

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
)

func txnBody(ops ...keyOp) string {
	elements := []map[string]keyOp{}
	for _, op := range ops {
		elements = append(elements, map[string]keyOp{"KV": op})
	}
	return string(must.Get(json.Marshal(elements)))
}

func (r *rig) txn(ops ...keyOp) answer { return r.do("PUT txn " + txnBody(ops...)) }

// outcome returns the results of a transaction, and the positions of its failed operations.
func (a answer) outcome() (results []pair, failed []int) {
	var reply txnReply
	if err := json.Unmarshal(a.Body.Bytes(), &reply); err != nil {
		a.rig.Errorf("%.200s: %d %s", a.line, a.Code, a.Body)
	}
	for _, result := range reply.Results {
		results = append(results, *result.KV)
	}
	for _, failure := range reply.Errors {
		failed = append(failed, failure.OpIndex)
	}
	return results, failed
}

func TestTransactionsAnswerInConsulsForm(t *testing.T) {
	inBubble(t, func(r *rig) {
		const readMeta = `"Index":0,"LastContact":0,"KnownLeader":true,"ConsistencyLevel":""}`
		set := r.do(`PUT txn [{"kv":{"verb":"set","key":"a","value":"MQ==","flags":7},"Node":null},{}]`)
		entry := fmt.Sprintf(`{"Results":[{"KV":{"LockIndex":0,"Key":"a","Flags":7,"Value":%%s,"CreateIndex":%s,"ModifyIndex":%[1]s}}],"Errors":null`, r.do("GET kv/a").index())
		set.is(200, "="+fmt.Sprintf(entry, "null")+"}")
		r.do(`PUT txn?stale [{"KV":{"Verb":"get","Key":"a"}}]`).is(200, "="+fmt.Sprintf(entry, `"MQ=="`)+","+readMeta).current()
		r.do("PUT txn []").is(200, `={"Results":[],"Errors":null,`+readMeta)
		r.txn(keyOp{Verb: verbDelete, Key: "a"}, keyOp{Verb: verbGet, Key: "a"}, keyOp{Verb: "steal", Key: "a"}).is(409,
			`={"Results":null,"Errors":[{"OpIndex":1,"What":"key \"a\" doesn't exist"},{"OpIndex":2,"What":"unknown KV verb \"steal\""}]}`)
		r.txn(keyOp{Verb: verbGetTree}).is(409, "Must provide key")
		r.txn(keyOp{Verb: verbDeleteTree, Key: "/"}).is(409, "must not begin with")
		r.txn(keyOp{Verb: verbDelete, Key: "a", Namespace: "shop"}).is(400, "namespaces")
		r.txn(keyOp{Verb: verbDelete, Key: "a", Partition: "shop"}).is(400, "partitions")
		r.do(`PUT txn?dc=mars []`).is(500, "No path to datacenter")
		r.do(`PUT txn [{"KV":{"Verb":"delete","Key":"a"}},{"Node":{"Verb":"get"}}]`).is(501, "only KV")
		for _, body := range []string{"", "{}", `[{"KV":{"Verb":"set","Key":"a","Value":"*"}}]`, `[{"KV":{"Verb":"delete-cas","Key":"a","Indx":1}}]`} {
			r.do("PUT txn "+body).is(400, "Failed to parse body")
		}
		r.txn(slices.Repeat([]keyOp{{Verb: verbDelete, Key: "a"}}, maxTxnOps+1)...).is(413, "too many operations (129 > 128)")
		r.txn(keyOp{Verb: verbSet, Key: "a", Value: make([]byte, maxBody)}).is(413, "too large")
		r.do("GET kv/a?raw").is(200, "=1")

		r.do("PUT kv/big " + strings.Repeat("x", maxBody)).is(200)
		r.txn(slices.Repeat([]keyOp{{Verb: verbGetTree, Key: "b"}}, maxTxnOps)...).is(413, "results are too large")
	})
}

func TestTheLargestTransactionsFitTheStoresLimits(t *testing.T) {
	inBubble(t, func(r *rig) {
		member := r.useFaultyMember()
		r.putSession(sessionA, true)
		each := func(op keyOp) (ops []keyOp) {
			for i := range maxTxnOps {
				op.Key = fmt.Sprintf("k/%03d", i)
				ops = append(ops, op)
			}
			return ops
		}
		// The last key's guard is one of those that do not fit at the top of the transaction.
		rival := func() { r.do("PUT kv/k/127 rival").is(200) }
		member.beforeWrite.Store(&rival)
		r.txn(each(keyOp{Verb: verbCAS, Flags: 1})...).is(409, `"OpIndex":127`)
		r.do("GET kv/k?keys").is(200, `=["k/127"]`)

		for _, ops := range [][]keyOp{
			each(keyOp{Verb: verbLock, Session: sessionA, Flags: 1}),
			each(keyOp{Verb: verbLock, Session: sessionA, Flags: 1}), // changes nothing
			each(keyOp{Verb: verbUnlock, Session: sessionA, Flags: 2}),
			each(keyOp{Verb: verbGetTree}),
		} {
			if results, _ := r.txn(ops...).is(200).outcome(); len(results) != maxTxnOps || results[127].LockIndex != 1 {
				r.Errorf("%s: got %v", ops[0].Verb, results)
			}
		}
		r.txn(append([]keyOp{{Verb: verbDeleteTree}}, each(keyOp{Verb: verbSet, Flags: 3})[1:]...)...).is(200)
		r.do("GET kv/k?recurse").is(200, "!k/000", `{"LockIndex":0,"Key":"k/127","Flags":3`)
		r.txn(each(keyOp{Verb: verbDeleteTree})...).is(200)
		r.do("GET kv/?keys").is(200, "=[]")
	})
}

func TestContendedTransactionsAllSucceed(t *testing.T) {
	inBubble(t, func(r *rig) {
		var wg sync.WaitGroup
		for writer := range 16 {
			wg.Go(func() {
				for i := range 10 {
					value := []byte{byte(writer + i%2)}
					results, _ := r.txn(keyOp{Verb: verbGetTree, Key: "t/"}, keyOp{Verb: verbSet, Key: "t/a", Value: value}, keyOp{Verb: verbSet, Key: "t/b", Value: value}).is(200).outcome()
					if len(results) == 4 && !slices.Equal(results[0].Value, results[1].Value) {
						r.Errorf("read half of a transaction: %v", results)
					}
				}
			})
		}
		wg.Wait()
	})
}

func TestTransactionsAndLocksNeedOnlyPermissionsForTheirKeys(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.member.ReplaceAtLevel(r.T, 3) // as in etcd, a grant on a key does not include its flags
		r.pass(time.Second)
		own, foreign := keyspace.NewSessionID("app"), keyspace.NewSessionID("other")
		r.putSession(own, true)
		r.putSession(foreign, true)
		r.do("PUT kv/read/a?acquire="+foreign+" 1").is(200, "=true")
		root := r.member.EnableAuth(r.T, "app")
		membertest.Grant(r.T, root, "app", authpb.Permission_READWRITE, "app/")
		membertest.Grant(r.T, root, "app", authpb.Permission_READ, "read/")
		membertest.Grant(r.T, root, "app", authpb.Permission_WRITE, "write/")
		r.api.Load().cfg.Client = r.member.Login(r.T, "app")

		r.do("GET kv/read/?recurse").is(200, foreign)
		r.do("PUT kv/app/a?acquire="+own+" 1").is(200, "=true")
		held := r.do("GET kv/app/a").is(200, own)
		r.do("PUT kv/app/a 1").is(200, "=true")
		r.do("GET kv/app/a").is(200, "="+held.Body.String())
		r.do("PUT kv/app/b?acquire="+foreign).is(403, "a session of the same user")
		r.do("PUT kv/app/b?flags=1&acquire="+own).is(403, flagsPrefix+"app/b")
		r.txn(keyOp{Verb: verbDeleteTree, Key: "app/"}, keyOp{Verb: verbSet, Key: "app/c"}, keyOp{Verb: verbGet, Key: "read/a"}).is(200, foreign)
		r.do("PUT kv/write/a 1").is(200, "=true")

		// A write is refused even if it would fail or change nothing.
		for _, line := range []string{"read/a 1", "read/a?cas=1 1", "read/a?acquire=" + own, "read/a?release=" + own} {
			r.do("PUT kv/"+line).is(403, "Permission denied")
		}
		r.txn(keyOp{Verb: verbSet, Key: "app/d"}, keyOp{Verb: verbSet, Key: "read/a", Value: []byte("1")}).is(403)
		r.txn(keyOp{Verb: verbCheckNotExists, Key: "write/a"}).is(403)
		r.do("GET kv/app/?keys").is(200, `=["app/c"]`)
	})
}

func FuzzTxn(f *testing.F) {
	f.Add(txnBody(keyOp{Verb: verbDeleteTree}, keyOp{Verb: verbLock, Key: "a", Session: sessionA}, keyOp{Verb: verbGetTree, Key: "a"}))
	f.Add(`[null,{"Check":{}}]`)
	f.Fuzz(func(t *testing.T, body string) {
		ops, err := parseTxn([]byte(body))
		if err != nil || len(checkTxnKeys(ops)) > 0 {
			return
		}
		s := keySnapshot{query: queryFor(ops), keys: map[string]keyState{"a": {create: 1, mod: 2}}, sessions: map[string]liveSession{sessionA: {mod: 1}}}
		e := evaluate(ops, s, uncommitted, nil)
		if writes := e.writes(true); len(writes) > 0 && !slices.ContainsFunc(ops, keyOp.writes) {
			t.Errorf("reads have %d writes", len(writes))
		}
		guardedTxn(e.guards(), nil, s.query.ranges)
	})
}
