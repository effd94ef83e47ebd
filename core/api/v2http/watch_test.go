package v2http_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAReplacedValueIsThePreviousNodeOfOneEventOnly(t *testing.T) {
	withScript(t, func(s *scripted) {
		s.play(`
			PUT keys/a?value=old => 201 …
			PUT keys/a?dir=true => 200 …
			DELETE keys/a?dir=true => 200 …
			PUT keys/a?value=new => 201 …
			GET keys/a?wait=true&stream=true&waitIndex=3 => 200 …prevNode:{key:/a,value:old…node:{key:/a,value:new,modifiedIndex:5,createdIndex:5}}`)
	})
}

func TestAWatchFromAnyFutureIndexWaits(t *testing.T) {
	withScript(t, func(s *scripted) {
		s.play(`
			PUT keys/a => 201 …
			GET keys/a?wait=true => 200
			GET keys/a?wait=true&waitIndex=3 => 200
			GET keys/a?wait=true&waitIndex=18446744073709551615 => 200`)
	})
}

func TestAWatchIgnoresNeighboursAndIsCountedWhileItWaits(t *testing.T) {
	withScript(t, func(s *scripted) {
		go s.play("GET keys/a?wait=true&recursive=true => 200 {action:set,node:{key:/a/b,…")
		synctest.Wait()
		must.Have(s.kv().Put(s.Context(), &pb.PutRequest{Key: []byte("/a//no path")}))(s)
		must.Have(s.kv().DeleteRange(s.Context(), &pb.DeleteRangeRequest{Key: []byte("/a//no path")}))(s)
		s.play(`
			PUT keys/a-b => 201 …
			GET stats/store => 200 …watchers:1}
			PUT keys/a/b => 201 …`)
		synctest.Wait()
		s.play("GET stats/store => 200 …watchers:0}")
	})
}

func TestDeletingDirectoryOfInvalidPathsIsReported(t *testing.T) {
	withScript(t, func(s *scripted) {
		must.Have(s.kv().Put(s.Context(), &pb.PutRequest{Key: []byte("/d//x")}))(s)
		s.play(`
			DELETE keys/d?recursive=true => 200 …
			GET keys/d?wait=true&waitIndex=1 => 200 {action:delete,node:{key:/d,dir:true,…`)
	})
}

func TestDeletionShowsPreviousNodeUntilCompacted(t *testing.T) {
	for _, c := range []struct{ first, second, deleted, before, after string }{
		{"d/z", "d/a", "d?recursive=true", "…createdIndex:2},prevNode:{key:/d,dir:true,modifiedIndex:2,createdIndex:2}}", "{key:/d,dir:true,modifiedIndex:4}}"},
		{"x", "d?dir=true&ttl=99", "d?dir=true", "…createdIndex:3},prevNode:{key:/d,dir:true,…ttl:99,…", "{key:/d,dir:true,modifiedIndex:4}}"},
		{"x", "d?value=v", "d", "…createdIndex:3},prevNode:{key:/d,value:v,…", "{key:/d,modifiedIndex:4}}"},
	} {
		withScript(t, func(s *scripted) {
			const watch = "GET keys/d?wait=true&waitIndex=4 => 200 {action:delete,node:"
			for _, r := range []string{"PUT keys/" + c.first, "PUT keys/" + c.second, "DELETE keys/" + c.deleted, "PUT keys/d/later"} {
				s.play(r + " => 20…")
			}
			s.play(watch + c.before)
			must.Have(s.kv().Compact(s.Context(), &pb.CompactionRequest{Revision: 4}))(s)
			s.play(watch + c.after)
			s.play("GET keys/d?wait=true&waitIndex=3 => 400 {errorCode:401,…[4/3],index:5}")
			s.play("GET keys/d?wait=true&stream=true&waitIndex=1 => 400 {errorCode:401,…[4/1],index:5}")
		})
	}
}

func TestAWatcherWithFewPermissionsIsServedUntilTheyEnd(t *testing.T) {
	t.Parallel()
	m := start(t)
	m.user = "root:p"
	change := func(path, body string) {
		t.Helper()
		a := m.do(t, exchange{Method: "PUT", Path: "/v2/auth/" + path, Form: &body, Type: "application/json"})
		a.read()
		if a.status > 201 {
			t.Fatalf("%s: %s", body, &a.body)
		}
	}
	change("roles/r", `{"role":"r","permissions":{"kv":{"read":["/d/a","/b","/c"]}}}`)
	change("users/u", `{"user":"u","password":"p","roles":["r"]}`)
	change("users/root", `{"user":"root","password":"p"}`)
	if _, err := pb.NewKVClient(m.conn).Compact(t.Context(), &pb.CompactionRequest{Revision: m.put(t, "/d/a", "")}); err != nil {
		t.Fatal(err)
	}
	change("enable", "")
	user := *m
	user.user = "u:p"
	if _, refused := user.ask(t, "GET", "/d/a?wait=true&waitIndex=1", ""); refused.Code != 401 {
		t.Errorf("before the compaction: %+v", refused)
	}
	if _, refused := user.ask(t, "GET", "/closed?wait=true&waitIndex=1", ""); refused.Code != 110 {
		t.Errorf("a closed key before the compaction: %+v", refused)
	}
	watch := func(path string) *pendingResponse {
		return user.do(t, exchange{Method: "GET", Path: "/v2/keys" + path + "?wait=true&stream=true"})
	}
	endsEmpty := func(a *pendingResponse, path string) {
		t.Helper()
		m.ask(t, "PUT", path, "")
		select {
		case <-a.done:
		case <-time.After(30 * time.Second):
			t.Fatalf("the stream of %s stays open", path)
		}
		a.read()
		if a.status != 200 || a.body.Len() > 0 {
			t.Errorf("%s: %d %s", path, a.status, &a.body)
		}
	}
	a, b, c := watch("/d/a"), watch("/b"), watch("/c")
	change("roles/r", `{"role":"r","revoke":{"kv":{"read":["/b"]}}}`)
	endsEmpty(b, "/b")
	m.ask(t, "DELETE", "/d?recursive=true", "")
	a.read()
	if !strings.Contains(a.body.String(), `"prevNode":{"key":"/d","dir":true`) {
		t.Errorf("the directory above went: %s", &a.body)
	}
	change("users/u", `{"user":"u","password":"new"}`)
	endsEmpty(c, "/c")
}
