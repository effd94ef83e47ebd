package v2http_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/api/v2http"
	"github.com/musterhq/muster/internal/base/onelevel"
	"github.com/musterhq/muster/internal/testutil/must"
)

// putAll writes keys in the given order.
func putAll(t testing.TB, kv pb.KVClient, keys []string) {
	for batch := range slices.Chunk(keys, 128) {
		txn := new(pb.TxnRequest)
		for _, key := range batch {
			put := &pb.PutRequest{Key: []byte(key), Value: []byte("value")}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		must.Have(kv.Txn(t.Context(), txn))(t)
	}
}

// keysIn returns the keys DIR/FOLDER/KEY.
func keysIn(dir string, folders, keys int) (all []string) {
	for i := range folders * keys {
		all = append(all, fmt.Sprintf("%s/%04d/%06d", dir, i%folders, i/folders))
	}
	return all
}

func (s *scripted) peek(key, end string, limit int64) onelevel.Page {
	resp := must.Get(s.kv().Range(s.Context(), &pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end), Limit: limit}))
	page := onelevel.Page{Count: resp.Count}
	for _, kv := range resp.Kvs {
		page.Keys = append(page.Keys, string(kv.Key))
	}
	return page
}

func TestAListingSkipsSubdirectoriesAndEqualsTheTopOfARecursiveOne(t *testing.T) {
	withScript(t, func(s *scripted) {
		get := func(query string) *v2http.Node {
			w, event := httptest.NewRecorder(), v2http.Event{}
			s.mux.ServeHTTP(w, httptest.NewRequestWithContext(s.Context(), http.MethodGet, "/v2/keys"+query, nil))
			must.Do(s, json.Unmarshal(w.Body.Bytes(), &event))
			return event.Node
		}
		check := func(dir string, wantSkipped int) {
			s.Helper()
			want, skipped := get(dir+"?recursive=true"), 0
			for _, child := range want.Nodes {
				child.Nodes = nil
			}
			s.before = func(request any) error {
				if txn, ok := request.(*pb.TxnRequest); ok {
					skipped = sortedReads(txn)
				}
				return nil
			}
			if got := get(dir); !reflect.DeepEqual(got, want) || skipped != wantSkipped {
				s.Errorf("%s: skipped %d directories, want %d\n got %s\nwant %s",
					dir, skipped, wantSkipped, must.Get(json.Marshal(got)), must.Get(json.Marshal(want)))
			}
			s.before = nil
		}

		// The oldest keys are one that v2 cannot see, one that is hidden, and one far from the start.
		for _, key := range []string{"/d/0002/x//y", "/d/_hidden/z", "/d/0000/z", "/d/0001", "/d/0001-x", "/d/z"} {
			putAll(s, s.kv(), []string{key})
		}
		s.play("PUT keys/d/0003?dir=true&ttl=1000 => 201 …")
		putAll(s, s.kv(), slices.Concat(keysIn("/d", 20, 300), keysIn("/d/_hidden", 1, 300), []string{"/d/0001/"}))
		check("/d", 20)
		check("/d/0001", 0)
		check("/", 0)
		s.play("DELETE keys/d/0002?recursive=true => 200 …")
		check("/", 1)
	})
}

func TestAListingOfManySubdirectoriesShowsOneRevision(t *testing.T) {
	withScript(t, func(s *scripted) {
		putAll(s, s.kv(), keysIn("/d", 200, 64))
		want, txns := s.ask("GET keys/d"), 0
		s.before = func(request any) error {
			if _, ok := request.(*pb.TxnRequest); ok {
				if txns++; txns == 2 {
					putAll(s, s.kv(), []string{"/d/0000-late", "/d/0199-late"})
				}
			}
			return nil
		}
		if got := s.ask("GET keys/d"); got != want || txns != 2 {
			s.Errorf("%d transactions listed %s", txns, got)
		}
	})
}

// sortedReads counts the reads of a directory's oldest key.
func sortedReads(txn *pb.TxnRequest) (n int) {
	for _, op := range txn.GetSuccess() {
		n += sortedReads(op.GetRequestTxn())
		if op.GetRequestRange().GetSortTarget() == pb.RangeRequest_CREATE {
			n++
		}
	}
	return n
}

func BenchmarkListDirectory(b *testing.B) {
	m := start(b)
	for _, c := range []struct{ folders, keys int }{
		{10, 10000}, {100, 1000}, {1000, 100}, {5000, 2}, {1, 100}, {1, 600}, {1, 50000},
	} {
		dir := fmt.Sprintf("/%dx%d", c.folders, c.keys)
		putAll(b, pb.NewKVClient(m.conn), keysIn(dir, c.folders, c.keys))
		url := m.url + "/v2/keys" + dir
		if c.folders == 1 {
			url += "/0000"
		}
		b.Run(dir[1:], func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				resp, err := m.http.Do(must.Get(http.NewRequestWithContext(b.Context(), http.MethodGet, url, nil)))
				must.Do(b, err)
				must.Have(io.Copy(io.Discard, resp.Body))(b)
				must.Do(b, resp.Body.Close())
			}
		})
	}
}
