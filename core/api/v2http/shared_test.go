package v2http_test

import (
	"encoding/json"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/api/v2http"
)

// ask sends a request and returns the event or the error in its response.
func (m *member) ask(t *testing.T, method, path, form string) (v2http.Event, v2http.Error) {
	t.Helper()
	a := m.do(t, exchange{Method: method, Path: "/v2/keys" + path, Form: &form, Type: "application/x-www-form-urlencoded"})
	a.read()
	var ev v2http.Event
	var refused v2http.Error
	for _, into := range []any{&ev, &refused} {
		if err := json.Unmarshal(a.body.Bytes(), into); err != nil {
			t.Fatalf("%s %s: %v: %s", method, path, err, a.body.String())
		}
	}
	return ev, refused
}

func (m *member) put(t *testing.T, key, value string) int64 {
	t.Helper()
	r, err := pb.NewKVClient(m.conn).Put(t.Context(), &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
	if err != nil {
		t.Fatal(err)
	}
	return r.Header.Revision
}

// listed returns the paths in a directory listing, with their values and TTLs.
func listed(n *v2http.Node) []string {
	var all []string
	for _, c := range n.Nodes {
		if c.Dir {
			all = append(append(all, c.Key+"/"+left(c)), listed(c)...)
		} else {
			all = append(all, c.Key+"="+*c.Value+left(c))
		}
	}
	return all
}

func left(n *v2http.Node) string {
	if n.TTL == 0 {
		return ""
	}
	return fmt.Sprintf(" for %d s", n.TTL)
}

func sorted(all []string) []string {
	slices.Sort(all)
	return all
}

func TestV3KeysWithValidPathsAreVisible(t *testing.T) {
	t.Parallel()
	m := start(t)
	for _, key := range []string{"/a", "/a/b", "/a!", "/c", "plain", "/bad//x", "/up/../x", "/\xff", "/"} {
		m.put(t, key, "v")
	}
	m.put(t, "/e/", "an explicit directory")
	ev, _ := m.ask(t, "GET", "/?recursive=true", "")
	if got, want := listed(ev.Node), []string{"/a/", "/a/b=v", "/a!=v", "/c=v", "/e/"}; !slices.Equal(got, want) {
		t.Errorf("listed %q, want %q", got, want)
	}
	// A path that is both a value and a directory appears as the directory. The value is preserved,
	// and becomes visible when the directory is deleted.
	if _, refused := m.ask(t, "PUT", "/a", "value=w"); refused.Code != 102 {
		t.Errorf("a value put over the directory: %+v", refused)
	}
	if ev, refused := m.ask(t, "PUT", "/a/d", "value=w"); ev.Action != "set" {
		t.Errorf("a value put into the directory: %+v", refused)
	}
	if ev, refused := m.ask(t, "DELETE", "/a?recursive=true", ""); ev.Action != "delete" {
		t.Errorf("the directory deleted: %+v", refused)
	}
	if ev, refused := m.ask(t, "GET", "/a", ""); ev.Node == nil || ev.Node.Dir || *ev.Node.Value != "v" {
		t.Errorf("the value once the directory is gone: %+v %+v", ev.Node, refused)
	}
	r, err := pb.NewKVClient(m.conn).Range(t.Context(), &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, CountOnly: true})
	if err != nil || r.Count != 9 {
		t.Errorf("%d keys left for v3 (%v), want all but the one of the directory", r.GetCount(), err)
	}
}

func TestATakenInOrderNameIsReported(t *testing.T) {
	t.Parallel()
	m := start(t)
	first, _ := m.ask(t, "POST", "/queue", "value=job")
	m.put(t, fmt.Sprintf("/queue/%020d", first.Node.Modified+2), "copied")
	if _, refused := m.ask(t, "POST", "/queue", "value=job"); refused.Code != 105 {
		t.Errorf("got %+v, want code 105", refused)
	}
}

func TestConcurrentWritersLoseNoUpdates(t *testing.T) {
	t.Parallel()
	m := start(t)
	m.ask(t, "PUT", "/n", "value=0")
	const writers, each = 8, 10
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() {
			last := ""
			for range each {
				ev, refused := m.ask(t, "POST", "/queue", "value=job")
				if ev.Node == nil || ev.Node.Key <= last {
					t.Errorf("created in order: %+v after %s: %+v", ev.Node, last, refused)
					return
				}
				last = ev.Node.Key
				for done := false; !done; {
					ev, _ := m.ask(t, "GET", "/n?quorum=true", "")
					var n int
					fmt.Sscan(*ev.Node.Value, &n)
					ev, _ = m.ask(t, "PUT", fmt.Sprintf("/n?prevIndex=%d", ev.Node.Modified), fmt.Sprintf("value=%d", n+1))
					done = ev.Action == "compareAndSwap"
				}
			}
		})
	}
	wg.Wait()
	ev, _ := m.ask(t, "GET", "/queue?sorted=true", "")
	if len(ev.Node.Nodes) != writers*each {
		t.Errorf("%d jobs, want %d", len(ev.Node.Nodes), writers*each)
	}
	if !slices.IsSortedFunc(ev.Node.Nodes, func(a, b *v2http.Node) int { return int(a.Created - b.Created) }) {
		t.Error("the jobs' names are not in the order in which they were created")
	}
	if ev, _ := m.ask(t, "GET", "/n", ""); *ev.Node.Value != fmt.Sprint(writers*each) {
		t.Errorf("counted %s, want %d", *ev.Node.Value, writers*each)
	}
}

func TestAPathOfManyPartsCostsNoMoreThanItsLength(t *testing.T) {
	m := start(t)
	deep := strings.Repeat("/a", 16_000)
	m.put(t, deep, "a key that v2 has no path for")
	m.put(t, "/b"+strings.Repeat("/c", 127), "as deep as may be")
	before := allocated()
	for _, r := range [][2]string{{"GET", deep}, {"GET", deep + "?wait=true"}, {"PUT", deep}, {"POST", deep}, {"DELETE", deep}} {
		if _, refused := m.ask(t, r[0], r[1], ""); !strings.Contains(refused.Cause, "at most 128 segments") {
			t.Errorf("%s: %+v", r[0], refused)
		}
	}
	ev, _ := m.ask(t, "GET", "/?recursive=true", "")
	if all := listed(ev.Node); len(all) != 128 || !strings.HasSuffix(all[127], "=as deep as may be") {
		t.Errorf("%d nodes are listed", len(all))
	}
	if n := allocated() - before; n > 20<<20 {
		t.Errorf("requests of 32 kB took %d MB", n>>20)
	}
	if _, refused := m.ask(t, "PUT", strings.Repeat("/d", 100), "value=v"); !strings.Contains(refused.Cause, "max-txn-ops") {
		t.Errorf("a write of 100 parts: %+v", refused)
	}
	if ev, refused := m.ask(t, "PUT", strings.Repeat("/d", 62), "value=v"); ev.Action != "set" {
		t.Errorf("a write of 62 parts: %+v", refused)
	}
}

// allocated returns the total bytes allocated since the process started.
func allocated() uint64 {
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.TotalAlloc
}

// As in etcd's v2 tutorials, removing the last key leaves its directory.
func TestADirectoryOutlivesItsLastKeyIfV2DeletesIt(t *testing.T) {
	t.Parallel()
	m := start(t)
	ask := func(method, path, want string) {
		t.Helper()
		a := m.do(t, exchange{Method: method, Path: "/v2/keys" + path})
		a.read()
		if got := a.body.String(); !strings.Contains(got, want) {
			t.Errorf("%s %s: %s, want %s", method, path, got, want)
		}
	}
	kv := pb.NewKVClient(m.conn)
	keys := func(want string) {
		t.Helper()
		all, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("/"), RangeEnd: []byte("0"), KeysOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		got := []string{}
		for _, kv := range all.Kvs {
			got = append(got, string(kv.Key))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("v3 has %q, want %q", got, want)
		}
	}
	ask("PUT", "/testdir/testkey?value=a", `"set"`)
	ask("PUT", "/testdir/other?value=a", `"set"`)
	ask("DELETE", "/testdir/other", `"delete"`)
	keys("/testdir/testkey")
	ask("DELETE", "/testdir/testkey", `"delete"`)
	keys("/testdir/")
	ask("DELETE", "/testdir/testkey", `"message":"Key not found","cause":"/testdir/testkey"`)
	ask("GET", "/", `"key":"/testdir","dir":true`)
	ask("DELETE", "/testdir?dir=true", `"delete"`)
	keys("")
}

func TestAWatchBeginsAtTheCompactionAndNoEarlier(t *testing.T) {
	t.Parallel()
	m := start(t)
	m.put(t, "/a", "1")
	at := m.put(t, "/a", "2")
	if _, err := pb.NewKVClient(m.conn).Compact(t.Context(), &pb.CompactionRequest{Revision: at}); err != nil {
		t.Fatal(err)
	}
	for index, want := range map[int64]int{at - 1: 401, at: 0} {
		if _, refused := m.ask(t, "GET", fmt.Sprint("/a?wait=true&waitIndex=", index), ""); refused.Code != want {
			t.Errorf("waitIndex %d after a compaction at %d: %+v, want code %d", index, at, refused, want)
		}
	}
}
