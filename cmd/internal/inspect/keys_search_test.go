package inspect

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// Rare texts are found in write order. Common ones, and those in a small folder, are found in key order.
func TestSearchesInBothOrdersAgreeWithRange(t *testing.T) {
	slot.Parallel(t)
	m, rng := startMember(t), rand.New(rand.NewPCG(1, 2))
	var revs []int64
	for range 2 {
		for batch := range slices.Chunk(rng.Perm(4*maxMatches), 100) {
			var ops []clientv3.Op
			for _, i := range batch {
				key := fmt.Sprintf("/%d/k%d", i%4, i)
				if rng.IntN(5) == 0 {
					ops = append(ops, clientv3.OpDelete(key))
				} else {
					ops = append(ops, clientv3.OpPut(key, "77"))
				}
			}
			revs = append(revs, must.Get(m.Txn(t.Context()).Then(ops...).Commit()).Header.Revision)
		}
	}
	must.Get(m.Compact(t.Context(), revs[50], clientv3.WithCompactPhysical()))
	root, ann := m.enableUsers("/0/", "/2/", "/3/")

	for _, rev := range []int64{revs[50], revs[60], 0} {
		for _, folder := range []string{"/", "/3/k1"} {
			all := must.Get(root.Get(t.Context(), folder, clientv3.WithPrefix(), clientv3.WithRev(rev))).Kvs
			for _, text := range []string{"77", "k1", "k", "none"} {
				var want []string
				for _, kv := range all {
					if key := string(kv.Key); strings.Contains(key, text) && !strings.HasPrefix(key, "/1/") {
						want = append(want, key)
					}
				}
				q := url.Values{"prefix": {folder}, "search": {text}, "rev": {fmt.Sprint(rev)}}
				if got := ann.allKeys(q); !slices.Equal(got, want) {
					t.Errorf("%v: got %q, want %q", q, got, want)
				}
			}
		}
	}
}

// allKeys returns the keys on all pages of the route "keys".
func (m *member) allKeys(q url.Values) (keys []string) {
	for {
		list := get[keyList](m, "keys?"+q.Encode())
		for _, e := range list.Entries {
			keys = append(keys, string(e.Key))
		}
		if list.Next == nil {
			return keys
		}
		q.Set("from", string(list.Next))
	}
}
