package inspect

import (
	"fmt"
	"net/url"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A pagedList is a route that lists names, with the means to create one.
type pagedList struct {
	route  string
	put    func(name string, lease clientv3.LeaseID) clientv3.Op
	source func(*API, *reader) nameSource
}

func putWaiter(value string) func(string, clientv3.LeaseID) clientv3.Op {
	return func(name string, lease clientv3.LeaseID) clientv3.Op {
		return clientv3.OpPut(fmt.Sprintf("%s/%x", name, lease), value, clientv3.WithLease(lease))
	}
}

func putBelow(suffix, value string) func(string, clientv3.LeaseID) clientv3.Op {
	return func(name string, _ clientv3.LeaseID) clientv3.Op { return clientv3.OpPut(name+suffix, value) }
}

var pagedLists = []pagedList{
	{"topics?", putBelow("/tail", `{"seq":1,"bytes":1}`), func(a *API, r *reader) nameSource {
		return a.recipes.topicSource(r)
	}},
	{"queues?", putBelow("/items/7f-0000000000001-000000000000", ""), func(a *API, r *reader) nameSource {
		return a.recipes.queueSource(r)
	}},
	{"locks?", putWaiter(""), func(_ *API, r *reader) nameSource { return r.lockSource("too") }},
	{"locks?elections=only&", putWaiter("v"), func(_ *API, r *reader) nameSource { return r.lockSource("only") }},
}

func (l pagedList) create(m *member, names ...string) {
	lease := must.Get(m.Grant(m.tb.Context(), 3600)).ID
	for batch := range slices.Chunk(names, 100) {
		var ops []clientv3.Op
		for _, name := range batch {
			ops = append(ops, l.put(name, lease))
		}
		must.Get(m.Txn(m.tb.Context()).Then(ops...).Commit())
	}
}

func (l pagedList) page(m *member, from string, limit int) (names []string, count int, next string) {
	page := get[struct {
		Count                 int
		Next                  []byte
		Locks, Queues, Topics []struct{ Name []byte }
	}](m, fmt.Sprintf("%sfrom=%s&limit=%d", l.route, url.QueryEscape(from), limit))
	for _, e := range slices.Concat(page.Locks, page.Queues, page.Topics) {
		names = append(names, string(e.Name))
	}
	return names, page.Count, string(page.Next)
}

func numberedNames(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("n%06d", i))
	}
	return names
}

func TestAListingExaminesEachNameOnce(t *testing.T) {
	slot.Parallel(t)
	for _, l := range pagedLists {
		t.Run(l.route, func(t *testing.T) {
			m, a := startWithAPI(t)
			want := numberedNames(500)
			l.create(m, want...)

			var got []string
			examined, pages := 0, 0
			for from := ""; pages == 0 || from != ""; pages++ {
				q := &query{Values: url.Values{"from": {from}}}
				r := a.readEverything()
				r.Rev, r.ctxErr = r.at.Rev(), t.Context().Err
				src := l.source(a, r)
				counted := src
				counted.all = func() []string {
					names := src.all()
					examined += len(names)
					return names
				}
				counted.has = func(name string) bool {
					examined++
					return src.has(name)
				}
				page, _, next := a.pager.page(r, q, counted, 20)
				got, from = append(got, page...), string(next)
				l.create(m, fmt.Sprint("a", pages)) // the store is never idle
			}
			if limit := len(want) + 2*pages; !slices.Equal(got, want) || examined > limit {
				t.Errorf("listed %d of %d names; examined %d, want at most %d", len(got), len(want), examined, limit)
			}
		})
	}
}

func TestLaterPagesShowTheCurrentNames(t *testing.T) {
	slot.Parallel(t)
	for _, l := range pagedLists {
		t.Run(l.route, func(t *testing.T) {
			m := startMember(t)
			expect := func(m *member, from, want string) {
				t.Helper()
				if got := fmt.Sprintln(l.page(m, from, 2)); got != want+"\n" {
					t.Errorf("from %q: got %s, want %s", from, got, want)
				}
			}
			remove := func(name string) { must.Get(m.Delete(t.Context(), name+"/", clientv3.WithPrefix())) }
			l.create(m, "a", "b", "c", "e", "f", "g", "h", "i")
			expect(m, "", "[a b] 8 c")

			remove("a")
			remove("c")
			l.create(m, "d", "e", "j")
			expect(m, "c", "[d e] 8 f")

			remove("f")
			must.Get(m.Compact(t.Context(), m.put("other", "")))
			expect(m, "f", "[g h] 7 i")

			root, ann := m.enableUsers("g/", "h/", "i/", "j/")
			expect(root, "", "[b d] 7 e")
			expect(ann, "e", "[g h] 4 i")
			l.create(root, "g2")
			expect(ann, "e", "[g h] 4 i")
			must.Get(root.RoleRevokePermission(t.Context(), "ann", "h/", "h0"))
			expect(ann, "e", "[g i] 3 j")
		})
	}
}

// BenchmarkList times a whole listing, in the pages that ctl requests.
func BenchmarkList(b *testing.B) {
	for _, l := range pagedLists {
		for _, n := range []int{10_000, 100_000} {
			b.Run(fmt.Sprint(l.route, n), func(b *testing.B) {
				m := startMember(b)
				l.create(m, numberedNames(n)...)
				for b.Loop() {
					for _, _, next := l.page(m, "", MaxLimit); next != ""; {
						_, _, next = l.page(m, next, MaxLimit)
					}
				}
			})
		}
	}
}
