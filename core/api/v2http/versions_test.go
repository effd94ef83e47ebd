package v2http_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/core/api/v2http"
	corelease "github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

// versions is the test fixture: an in-memory member, clients for the v2 and v3 APIs, and the model.
type versions struct {
	node    *node.Node
	kv      pb.KVClient
	lease   pb.LeaseClient
	v2      http.ServeMux
	follows []*follower
	model   model
}

// A follower is a client's v2 watch stream, not a raft follower.
type follower struct {
	path      string
	recursive bool
	*httptest.ResponseRecorder
	mu sync.Mutex // guards Body, which is written asynchronously when a key expires
}

func (f *follower) Write(p []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.ResponseRecorder.Write(p)
}

// openVersions must be called in a synctest bubble.
func openVersions(t *testing.T) (*versions, error) {
	began := time.Now()
	n := membertest.Open(t)
	conn, err := grpc.NewClient("passthrough:///in-memory", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(n.Dial))
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = conn.Close() })
	v := &versions{node: n.Node, kv: pb.NewKVClient(conn), lease: pb.NewLeaseClient(conn)}
	h := v2http.New(v2http.Config{Conn: conn, Own: conn, Status: func() v2http.Status { return v2http.Status{Applied: n.View().Index} }})
	if err := h.Register(func(pattern string, h http.Handler) error { v.v2.Handle(pattern, h); return nil }); err != nil {
		return nil, err
	}
	// The leader checks for expired leases every 100 ms. Act halfway between those checks.
	time.Sleep(150*time.Millisecond - time.Since(began)%(100*time.Millisecond))
	v.model = model{now: time.Now(), rev: n.View().KV.Rev(), keys: map[string]record{}, leases: map[int64]*lease{}, deletedWith: map[int64][]string{}}
	for _, f := range []*follower{{path: "/", recursive: true}, {path: "/a"}, {path: "/a/b", recursive: true}} {
		t.Cleanup(v.follow(t.Context(), f, 0))
		v.follows = append(v.follows, f)
	}
	synctest.Wait()
	return v, nil
}

// follow opens a watch stream that begins at the given index, or at the current one if that is 0.
func (v *versions) follow(ctx context.Context, f *follower, from int64) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	f.ResponseRecorder = httptest.NewRecorder()
	q := httptest.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("/v2/keys%s?wait=true&stream=true&recursive=%v&waitIndex=%d", f.path, f.recursive, from), nil)
	done := make(chan struct{})
	go func() { v.v2.ServeHTTP(f, q); close(done) }()
	return func() { cancel(); <-done }
}

// newEvents returns the events that f has received since the last call.
func (f *follower) newEvents() (all []modelEvent, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		line, err := f.Body.ReadString('\n')
		if err != nil {
			return all, nil //nolint:nilerr // there is no more yet
		}
		var e v2http.Event
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			return nil, err
		}
		all = append(all, toModelEvent(e))
	}
}

func toModelEvent(e v2http.Event) modelEvent {
	if e.Node == nil {
		return modelEvent{action: e.Action}
	}
	all := modelEvent{rev: e.Node.Modified, action: e.Action, key: e.Node.Key}
	if e.Node.Dir {
		all.key += "/"
	}
	if e.Prev != nil && !e.Prev.Dir {
		all.prevRev = e.Prev.Modified
	}
	return all
}

// paths has few entries, so that random requests often use the same path.
var paths = []string{"/", "/a", "/b", "/a/a", "/a/b", "/_h", "/a/_h", "/a/b/a"}

func one[T any](by byte, of ...T) T { return of[int(by)%len(of)] }

const maxV3Lease = 3 // the highest lease ID that v3 clients use

func playVersions(t *testing.T, h *modeltest.History) error {
	v, err := openVersions(t)
	if err != nil {
		return err
	}
	for s, more := h.Next(); more; s, more = h.Next() {
		if s[0]%8 < 4 {
			err = v.doV3(t.Context(), h, s)
		} else {
			err = v.doV2(t.Context(), h, s)
		}
		if err == nil {
			err = v.compare(t.Context(), one(s[1], paths...))
		}
		if err != nil {
			return err
		}
	}
	return v.replay(t.Context(), "/", true, 1)
}

// replay checks a watch stream that starts at a past index. Such a stream receives many revisions
// in one response.
func (v *versions) replay(ctx context.Context, p string, recursive bool, from int64) error {
	f := &follower{path: p, recursive: recursive}
	defer v.follow(ctx, f, from)()
	synctest.Wait()
	got, err := f.newEvents()
	want := slices.DeleteFunc(slices.Clone(v.model.events), func(e modelEvent) bool { return e.rev < from || !v.model.visible(e, p, recursive) })
	if err == nil && !slices.Equal(got, want) {
		return fmt.Errorf("a stream of %s from %d has %v, want %v", p, from, got, want)
	}
	return err
}

// doV3 performs a v3 request or advances the clock.
func (v *versions) doV3(ctx context.Context, h *modeltest.History, s modeltest.Step) (err error) {
	m, p, id := &v.model, one(s[1], paths...), int64(s[2]%maxV3Lease)+1
	switch s[0] % 32 {
	case 0, 1, 8, 9:
		key, value, on := one(s[3], p, p, p, p+"/"), one(s[3], "x", "y"), one(s[2]>>4, 0, id)
		if strings.HasPrefix(key, "//") || key == "/" {
			key = "no path"
		}
		if m.leases[on] == nil {
			on = 0
		}
		h.Logf("v3 puts %s=%s with lease %d", key, value, on)
		m.events = append(m.events, m.put("set", key, record{value: value, lease: on}, false))
		_, err = v.kv.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(value), Lease: on})
	case 2:
		h.Logf("v3 deletes the prefix %s", p)
		m.remove("delete", slices.DeleteFunc(m.below("/"), func(k string) bool { return !strings.HasPrefix(k, p) })...)
		_, err = v.kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(p), RangeEnd: []byte(p[:len(p)-1] + string(p[len(p)-1]+1))})
	case 3, 16:
		ttl := 2 + time.Duration(s[3]%30)
		if m.leases[id] != nil || !m.expiresAlone(ttl*time.Second) {
			return nil
		}
		h.Logf("v3 grants %d for %d s", id, ttl)
		m.grant(id, ttl*time.Second)
		_, err = v.lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: id, TTL: int64(ttl)})
	case 17:
		if m.leases[id] == nil {
			return nil
		}
		h.Logf("v3 revokes %d", id)
		m.end(id)
		_, err = v.lease.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id})
	case 18, 19:
		key := one(s[3], p, p+"/")
		id = m.keys[key].lease
		if id == 0 || !m.expiresAlone(m.leases[id].ttl) {
			return nil
		}
		h.Logf("v3 renews the lease of %s", key)
		m.leases[id].end = m.now.Add(m.leases[id].ttl)
		got, err := v.kv.Range(ctx, &pb.RangeRequest{Key: []byte(key)})
		if err == nil && len(got.Kvs) == 1 {
			_, err = v.node.RenewLease(ctx, got.Kvs[0].Lease)
		}
		return err
	case 24:
		return v.replay(ctx, p, s[2]%2 == 0, max(1, m.rev-int64(s[3]%20)))
	case 25, 26:
		return v.lookBack(ctx, h, p, s[2]%2 == 0, max(1, m.rev-int64(s[3]%20)))
	default:
		d := time.Duration(s[3]%120) * 100 * time.Millisecond
		h.Logf("%v pass", d)
		time.Sleep(d)
		m.advance(time.Now())
	}
	return err
}

// doV2 performs a random v2 write, biased towards writes that can succeed.
func (v *versions) doV2(ctx context.Context, h *modeltest.History, s modeltest.Step) error {
	m := &v.model
	w := &write{method: one(s[0]>>3, "PUT", "PUT", "PUT", "POST", "DELETE"), path: one(s[1], paths...), value: one(s[2], "", "x", "y")}
	w.prevExist, w.dir, w.recursive = one(s[2]>>2, "", "", "true", "false"), s[2]>>4%3 == 0, s[2]>>6%2 == 0
	if w.method != http.MethodPost && s[3]%4 == 0 {
		w.prevValue = one(s[3]>>2, "", "x", "y")
		if s[3]>>4%2 == 0 {
			w.prevIndex = m.keys[w.path].modified
		}
	}
	if w.method != http.MethodDelete && s[3]%4 == 1 {
		ttl := 2 + int(s[3]>>2)%24
		for !m.expiresAlone(time.Duration(ttl) * time.Second) {
			ttl++
		}
		w.ttl = one(s[3], fmt.Sprint(ttl), fmt.Sprint(ttl), "0")
		if w.refresh = s[1]>>4%2 == 0; w.refresh {
			w.value, w.dir = "", false
		}
	}
	if s[1] >= 192 {
		m.aim(w, s)
	}
	form := url.Values{}
	for name, value := range map[string]string{
		"value": w.value, "prevExist": w.prevExist, "prevValue": w.prevValue, "prevIndex": fmt.Sprint(w.prevIndex),
		"dir": fmt.Sprint(w.dir), "recursive": fmt.Sprint(w.recursive), "ttl": w.ttl, "refresh": fmt.Sprint(w.refresh),
	} {
		if value != "" && value != "0" && value != "false" || name == "ttl" && value == "0" || name == "prevExist" && value == "false" {
			form.Set(name, value)
		}
	}
	asked := w.path
	before := m.rev
	m.do(w)
	e, refused, err := v.ask(ctx, w.method, asked+"?"+form.Encode())
	h.Logf("v2 %s %s?%s: %s%s", w.method, asked, form.Encode(), e.Action, refused.Message)
	switch {
	case err != nil:
		return err
	case refused.Code != w.refused || toModelEvent(e) != w.did:
		return fmt.Errorf("%+v %+v, want %+v or code %d", toModelEvent(e), refused, w.did, w.refused)
	case w.refused != 0 && refused.Index != before:
		return fmt.Errorf("%+v, want index %d", refused, before)
	}
	return nil
}

// aim turns the write w into a conditional swap or delete that will succeed. Tests need this
// because randomly chosen conditions are seldom true.
func (m *model) aim(w *write, s modeltest.Step) {
	values := slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return !m.isValue(p) })
	if len(values) == 0 {
		return
	}
	if w.method != http.MethodPut {
		*w = write{method: http.MethodDelete}
	}
	w.path, w.prevExist, w.dir = one(s[1], values...), "", false
	w.prevValue, w.prevIndex = one(s[2]>>4, "", m.keys[w.path].value), one(s[2]>>5, 0, m.keys[w.path].modified)
}

// lookBack sends a v2 watch request for the first event at or after the given index. It does so
// only if the model has such an event.
func (v *versions) lookBack(ctx context.Context, h *modeltest.History, p string, recursive bool, from int64) error {
	i := slices.IndexFunc(v.model.events, func(e modelEvent) bool { return e.rev >= from && v.model.visible(e, p, recursive) })
	if i < 0 {
		return nil
	}
	e, refused, err := v.ask(ctx, http.MethodGet, fmt.Sprintf("%s?wait=true&recursive=%v&waitIndex=%d", p, recursive, from))
	h.Logf("v2 watches %s from index %d: %+v", p, from, toModelEvent(e))
	if want := v.model.events[i]; err == nil && toModelEvent(e) != want {
		return fmt.Errorf("%+v, want %+v", refused, want)
	}
	return err
}

// ask sends a v2 request and returns the event or the error in its response.
func (v *versions) ask(ctx context.Context, method, path string) (e v2http.Event, refused v2http.Error, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	r := httptest.NewRecorder()
	v.v2.ServeHTTP(r, httptest.NewRequestWithContext(ctx, method, "/v2/keys"+path, nil))
	return e, refused, errors.Join(json.Unmarshal(r.Body.Bytes(), &e), json.Unmarshal(r.Body.Bytes(), &refused))
}

// compare checks both APIs and the events of the watch streams against the model.
func (v *versions) compare(ctx context.Context, p string) error {
	synctest.Wait()
	m := &v.model
	if got, want := v.seenByV3(ctx), m.v3(); !slices.Equal(got, want) || v.node.View().KV.Rev() != m.rev {
		return fmt.Errorf("v3 has at revision %d\n  %s\nwant at %d\n  %s", v.node.View().KV.Rev(), strings.Join(got, "\n  "), m.rev, strings.Join(want, "\n  "))
	}
	e, refused, err := v.ask(ctx, http.MethodGet, p+"?recursive=true&quorum=true")
	if err != nil {
		return err
	}
	var got, want []string
	switch r := m.keys[p]; {
	case m.isDir(p):
		want = append(m.list(p), "a directory"+m.left(p+"/"))
	case m.isValue(p):
		want = []string{fmt.Sprintf("%s since %d, of %d%s", r.value, r.created, r.modified, m.left(p))}
	case refused.Code != 100 && refused.Code != 104:
		want = []string{"nothing"}
	}
	switch n := e.Node; {
	case n == nil:
	case n.Dir:
		got = append(sorted(listed(n)), "a directory"+left(n))
	default:
		got = []string{fmt.Sprintf("%s since %d, of %d%s", *n.Value, n.Created, n.Modified, left(n))}
	}
	if !slices.Equal(got, want) {
		return fmt.Errorf("v2 shows %s as %q %+v, want %q", p, got, refused, want)
	}
	for _, f := range v.follows {
		got, err := f.newEvents()
		if err != nil {
			return err
		}
		want := slices.DeleteFunc(slices.Clone(m.events[m.seen:]), func(e modelEvent) bool { return !m.visible(e, f.path, f.recursive) })
		if !slices.Equal(got, want) {
			return fmt.Errorf("the watcher of %s received %v, want %v", f.path, got, want)
		}
	}
	m.seen = len(m.events)
	return nil
}

// seenByV3 returns the member's state in the format of model.v3.
func (v *versions) seenByV3(ctx context.Context) (out []string) {
	now := v.node.View()
	_ = now.KV.RangeEach(mvcc.RangeOptions{Key: []byte{0}, End: []byte{0}}, func(r mvcc.Record) bool {
		kv := r.Decode()
		out = append(out, fmt.Sprintf("%s=%s since %d, of %d", kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision))
		return true
	})
	now.Leases.Each(func(l corelease.Lease) bool {
		id, keys := l.ID, []string{}
		for _, k := range now.Leases.Keys(id) {
			keys = append(keys, string(k))
		}
		if id > maxV3Lease {
			id = -1
		}
		left, granted, err := v.node.LeaseRemaining(ctx, l.ID)
		if err != nil {
			out = append(out, err.Error())
		}
		out = append(out, leaseLine(id, time.Duration(granted)*time.Second, time.Duration(left)*time.Second, keys))
		return true
	})
	return sorted(out)
}

func playInBubble(t *testing.T, h *modeltest.History) (err error) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { err = playVersions(t, h) })
	return err
}

func TestBothVersionsShowWhatTheModelHas(t *testing.T) {
	t.Parallel()
	modeltest.Check(t, modeltest.Size{Steps: 100, Runs: 20}, playInBubble, simbug.EndsForeignLease)
}

// This is a regression test for two bugs that the model test found. A refresh request failed to
// create a node, and watchers were notified when a directory was refreshed. Both bugs also leaked a
// lease.
func TestDirectoryRefreshLeaksNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, err := openVersions(t)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range [][2]string{
			{"PUT", "/a?prevExist=false&refresh=true&ttl=9"},
			{"PUT", "/b?dir=true&ttl=9"},
			{"PUT", "/b?dir=true&prevExist=true&refresh=true&ttl=9"},
			{"PUT", "/b?dir=true&prevExist=true&refresh=true&ttl=9"},
		} {
			if _, refused, err := v.ask(t.Context(), r[0], r[1]); err != nil || refused.Code != 0 {
				t.Errorf("%s: %+v, %v", r, refused, err)
			}
		}
		synctest.Wait()
		if got, err := v.follows[0].newEvents(); err != nil || !slices.Equal(got, []modelEvent{{2, "create", "/a", 0}, {3, "set", "/b/", 0}}) {
			t.Errorf("the watcher received %+v, %v", got, err)
		}
		if n := v.node.View().Leases.Len(); n != 2 {
			t.Errorf("there are %d leases", n)
		}
	})
}

func FuzzRequestsOfBothVersions(f *testing.F) {
	f.Add([]byte{3, 0, 0, 20, 0, 1, 0x10, 0, 4, 1, 1, 2, 0x84, 1, 1, 2, 1, 3, 0, 9})
	f.Fuzz(func(t *testing.T, script []byte) {
		h := modeltest.Of(script, 200)
		if err := playInBubble(t, h); err != nil {
			t.Fatalf("%v\n%s", err, h.Log())
		}
	})
}
