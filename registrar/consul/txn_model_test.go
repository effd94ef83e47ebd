package consul

import (
	"bytes"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
)

// keyModel is a sequential model of Consul's keys, with the differences that Muster documents.
type keyModel struct {
	keys map[string]pair
	live map[string]bool // by session
}

// run applies ops as the transaction with the revision rev. It returns their results, or the
// positions of those that fail.
func (m *keyModel) run(ops []keyOp, rev int64) (results []pair, failed []int) {
	keys := maps.Clone(m.keys)
	for i, op := range ops {
		p, found := keys[op.Key]
		next, ok := p, true
		matches := uint64(p.ModifyIndex) == op.Index && p.ModifyIndex != rev
		switch op.Verb {
		case verbCAS:
			ok = matches
		case verbLock:
			ok = m.live[op.Session] && (p.Session == "" || p.Session == op.Session)
			if p.Session == "" {
				next.Session, next.LockIndex = op.Session, p.LockIndex+1
			}
		case verbUnlock, verbCheckSession:
			ok, next.Session = m.live[op.Session] && p.Session == op.Session, ""
		case verbDeleteCAS:
			ok = matches || !found
		case verbGet:
			ok = found
		case verbCheckIndex:
			ok = found && matches
		case verbCheckNotExists:
			ok = !found
		}
		if !ok {
			failed = append(failed, i)
			continue
		}
		switch op.Verb {
		case verbSet, verbCAS, verbLock, verbUnlock:
			if !found || next.Session != p.Session || p.Flags != op.Flags || !bytes.Equal(p.Value, op.Value) {
				next.Key, next.Value, next.Flags, next.CreateIndex, next.ModifyIndex = op.Key, op.Value, op.Flags, rev, rev
				if old, existed := m.keys[op.Key]; existed {
					next.CreateIndex = old.CreateIndex
				}
			}
			keys[op.Key], p = next, next
			fallthrough
		case verbCheckIndex, verbCheckSession:
			p.Value = nil
			results = append(results, p)
		case verbGet, verbGetOrEmpty:
			p.Key = op.Key
			results = append(results, p)
		case verbGetTree:
			results = append(results, pairsBelow(keys, op.Key)...)
		case verbDelete, verbDeleteCAS:
			delete(keys, op.Key)
		case verbDeleteTree:
			maps.DeleteFunc(keys, func(key string, _ pair) bool { return strings.HasPrefix(key, op.Key) })
		}
	}
	if failed != nil {
		return nil, failed
	}
	m.keys = keys
	return results, nil
}

func pairsBelow(keys map[string]pair, prefix string) (pairs []pair) {
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if strings.HasPrefix(key, prefix) {
			pairs = append(pairs, keys[key])
		}
	}
	return pairs
}

// randomOps returns operations that are likely to succeed, and that write one of values.
func (m *keyModel) randomOps(random *rand.Rand, values ...string) (ops []keyOp) {
	pick := func(from ...string) string { return from[random.IntN(len(from))] }
	for range 1 + random.IntN(3) {
		op := keyOp{
			Verb: pick(verbSet, verbSet, verbSet, verbCAS, verbLock, verbLock, verbUnlock, verbDelete, verbDeleteCAS, verbDeleteTree,
				verbGet, verbGetOrEmpty, verbGetTree, verbCheckIndex, verbCheckSession, verbCheckNotExists),
			Key: pick("a", "a", "a/b", "-"), Value: []byte(pick(values...)), Flags: random.Uint64N(4) / 3, Session: pick(sessionA, sessionB),
		}
		p := m.keys[op.Key]
		if random.IntN(5) > 0 {
			op.Index = uint64(p.ModifyIndex)
			if p.Session != "" {
				op.Session = p.Session
			}
		}
		if op.Verb == verbDeleteTree && random.IntN(3) == 0 {
			op.Key = ""
		}
		ops = append(ops, op)
	}
	return ops
}

// TestTransactionsMatchTheModel lets a rival change keys and sessions between the read and the
// commit of each transaction. The outcome must be as if the rival had gone first.
func TestTransactionsMatchTheModel(t *testing.T) {
	inBubble(t, func(r *rig) {
		member, random := r.useFaultyMember(), rand.New(rand.NewPCG(1, 2))
		m := &keyModel{keys: map[string]pair{}, live: map[string]bool{}}
		toggle := func(id string) {
			m.live[id] = !m.live[id]
			r.putSession(id, m.live[id])
		}
		toggle(sessionA)
		toggle(sessionB)
		var rev int64
		noteRevision := func() { rev = must.Get(r.direct.Get(r.Context(), "a")).Header.Revision }
		check := func(ops []keyOp) {
			noteRevision()
			got := r.txn(ops...)
			results, failed := m.run(ops, rev+1)
			// A transaction that only creates and deletes a key gets no revision of its own.
			noteRevision()
			for i, p := range results {
				results[i].CreateIndex, results[i].ModifyIndex = min(p.CreateIndex, rev), min(p.ModifyIndex, rev)
			}
			gotResults, gotFailed := got.outcome()
			if !reflect.DeepEqual(gotResults, results) || !slices.Equal(gotFailed, failed) {
				r.Errorf("%s:\ngot  %d %s\nwant %+v, failures %v", got.line, got.Code, got.Body, results, failed)
			}
		}
		rival := func() {
			check(m.randomOps(random, "rival"))
			if random.IntN(8) == 0 || !m.live[sessionA] {
				toggle(sessionA)
			}
			noteRevision()
		}
		for step := 0; step < 600 && !r.Failed(); step++ {
			member.beforeWrite.Store(&rival)
			check(m.randomOps(random, "1", "1", "2"))
			var all []pair
			_ = json.Unmarshal(r.do("GET kv/?recurse").Body.Bytes(), &all) // empty if there are no keys
			if want := pairsBelow(m.keys, ""); !reflect.DeepEqual(all, want) {
				r.Errorf("step %d: the keys are %+v, want %+v", step, all, want)
			}
		}
	})
}
