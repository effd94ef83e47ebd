package v2http_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/api/v2http"
)

// FuzzRequestForms sends malformed requests. Every response must be in the v2 format, and a
// rejected request must change nothing.
func FuzzRequestForms(f *testing.F) {
	m := start(f)
	kv := pb.NewKVClient(m.conn)
	for _, x := range recorded(f, "testdata/etcd-3.4.23.jsonl") {
		if p, isKey := strings.CutPrefix(x.Path, "/v2/keys/"); isKey {
			form := ""
			if x.Form != nil {
				form = *x.Form
			}
			p, query, _ := strings.Cut(p, "?")
			f.Add(x.Method, p, query, form)
		}
	}
	f.Fuzz(func(t *testing.T, method, path, query, body string) {
		if !slices.Contains([]string{"GET", "PUT", "POST", "DELETE"}, method) {
			method = "PUT"
		}
		asked, _ := url.ParseQuery(query)
		sent, _ := url.ParseQuery(body)
		if asked.Has("wait") || sent.Has("wait") {
			t.Skip("it may be answered never")
		}
		if strings.ContainsFunc(query, func(r rune) bool { return r <= ' ' || r == 0x7f }) {
			t.Skip("no request line has that")
		}
		m.revokeShortLeases(t)
		before, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("/"), CountOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		q, err := http.NewRequestWithContext(ctx, method, m.url, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		q.URL.Path, q.URL.RawQuery = "/v2/keys/"+path, query
		q.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r, err := m.http.Do(q)
		if err != nil {
			t.Skip("no client sends that: ", err)
		}
		defer r.Body.Close()
		if r.StatusCode == http.StatusTemporaryRedirect || r.StatusCode == http.StatusMovedPermanently {
			return // a redirect to the cleaned path
		}
		var answer struct {
			v2http.Event
			v2http.Error
		}
		if err := json.NewDecoder(r.Body).Decode(&answer); err != nil {
			t.Fatalf("%d: %v", r.StatusCode, err)
		}
		if good := r.StatusCode < 300; good != (answer.Action != "") || good != (answer.Code == 0) || r.StatusCode >= 500 {
			t.Fatalf("%d: %+v", r.StatusCode, answer)
		}
		after, err := kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("/"), CountOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		if answer.Code != 0 && after.Header.Revision != before.Header.Revision {
			t.Errorf("refused with %d, and yet the store went from revision %d to %d", answer.Code, before.Header.Revision, after.Header.Revision)
		}
	})
}

// revokeShortLeases revokes the leases from earlier inputs that could expire during the next
// request. An expiry would change the revision.
func (m *member) revokeShortLeases(t *testing.T) {
	t.Helper()
	leases := pb.NewLeaseClient(m.conn)
	all, err := leases.LeaseLeases(t.Context(), &pb.LeaseLeasesRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range all.Leases {
		left, err := leases.LeaseTimeToLive(t.Context(), &pb.LeaseTimeToLiveRequest{ID: l.ID})
		if err == nil && left.TTL <= 60 {
			_, err = leases.LeaseRevoke(t.Context(), &pb.LeaseRevokeRequest{ID: l.ID})
		}
		if err != nil && status.Code(err) != codes.NotFound {
			t.Fatal(err)
		}
	}
}
