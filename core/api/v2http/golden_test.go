package v2http_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// An exchange is a line of testdata: a request with the response of etcd 3.4.23, or a control step.
type exchange struct {
	ID, Method, Path, Type, Authorization string
	Form                                  *string
	// Background, if set, keeps this request running during later steps. Its value is the name by
	// which those steps refer to the request.
	Background string
	// Await retries the request for a few seconds until the response matches.
	Await   bool
	Hangs   bool // no response is expected
	Status  int
	Headers map[string]string
	Body    string

	Join    string // name of a background request whose response this step collects
	Compact bool   // compact the history; in etcd, a thousand more writes had this effect
	Member  string // "leader" or "follower", in a cluster of three
	Stop    bool   // stop both followers

	// These fields record a gap in etcd's indices: the gap starts after the index in After, and its
	// length is in Skipped. etcd used those indices for auth changes, or for requests that Muster
	// rejects.
	After, Skipped int
}

// differences lists the intended differences from etcd, with their reasons.
var differences = map[string]string{
	"updatedir-rm-ttl": "a new TTL of a directory changes its modifiedIndex permanently, not only in that response",
	"delete-empty-dir": "likewise",
	"version":          "that of etcd 3.7, whose v3 API this is",
	"health":           "likewise, it has a reason",
	"config-local-log": "/config/local/log was deprecated in etcd 3.4 and is gone in 3.5",
	"debug-vars":       "each process has its own",
	"stats-self":       "there is no count of raft's appends and no time since when there is this leader: both are in /metrics",

	"auth-user-grant-missing-role": "a role that isn't there can't be granted",
	"auth-user-get":                "hence the user can still be shown",
	"auth-user-revoke-200":         "the user therefore has no role left",
	"auth-guest-get":               "there is no guest access",
	"auth-guest-put":               "there is no guest access",
	"auth-guest-members-get":       "there is no guest access",

	"leader GET /v2/stats/self":                     "as for one member",
	"follower GET /v2/stats/self":                   "as for one member",
	"follower GET /health":                          "it has a reason",
	"leader GET /health":                            "likewise",
	"leader POST /v2/members of another's peer URL": "etcd doesn't see that the URL is taken, and fails",
}

// TestResponsesMatchEtcd replays requests that were recorded against a fresh etcd.
func TestResponsesMatchEtcd(t *testing.T) {
	t.Parallel()
	m := start(t)
	r := &replay{member: m, t: t, background: map[string]*pendingResponse{}}
	r.ours.first = index(t, m.do(t, exchange{Method: "GET", Path: "/v2/keys"}))
	r.etcds.first = 3
	for _, x := range recorded(t, "testdata/etcd-3.4.23.jsonl") {
		r.step(x)
	}
}

func recorded(t testing.TB, file string) (all []exchange) {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for lines := json.NewDecoder(f); lines.More(); {
		var x exchange
		if err := lines.Decode(&x); err != nil {
			t.Fatal(err)
		}
		all = append(all, x)
	}
	return all
}

// replay holds the state shared by the steps.
type replay struct {
	*member
	t           *testing.T
	background  map[string]*pendingResponse
	ours, etcds indices
	// The fields written and at hold the path and index of the last write. They are used to check
	// that watchers saw it.
	written string
	at      int
}

func (r *replay) step(x exchange) {
	r.t.Helper()
	switch {
	case x.Skipped > 0:
		r.etcds.skipped = append(r.etcds.skipped, gap{x.After, x.Skipped})
		return
	case x.Compact:
		kv := pb.NewKVClient(r.conn)
		if _, err := kv.Compact(r.t.Context(), &pb.CompactionRequest{Revision: int64(r.at)}); err != nil {
			r.t.Fatal(err)
		}
		r.etcds.skipped = append(r.etcds.skipped, gap{73, 1100})
		return
	case x.Join != "":
		a := r.background[x.Join]
		if a.of.Hangs {
			r.do(r.t, exchange{Method: "GET", Path: fmt.Sprintf("%s?wait=true&waitIndex=%d", r.written, r.at)}).read()
			select {
			case <-a.done:
				r.t.Errorf("%s: an answer that should not be: %s", a.of.ID, a.body.String())
			default:
			}
			a.cancel()
			return
		}
		r.compare(a)
		return
	}
	// Replace the recorded member's ID and URL with those of this member.
	x.Path = strings.Replace(x.Path, "1dfbd9657bc5d177", fmt.Sprintf("%x", r.node.ID()), 1)
	if x.Form != nil {
		form := strings.Replace(*x.Form, "http://127.0.0.1:22380", r.node.View().Members[0].PeerURLs[0], 1)
		x.Form = &form
	}
	x.Path = regexp.MustCompile(`(prevIndex|waitIndex)=\d+`).ReplaceAllStringFunc(x.Path, func(s string) string {
		name, n, _ := strings.Cut(s, "=")
		if i := r.etcds.relative(n); i > 0 {
			return fmt.Sprintf("%s=%d", name, i+r.ours.first)
		}
		return s
	})
	if x.Background != "" {
		r.background[x.Background] = r.do(r.t, x)
		return
	}
	a := r.await(r.t, x)
	r.compare(a)
	if x.Method == "PUT" && a.status < 300 && strings.HasPrefix(x.Path, "/v2/keys") {
		r.written, _, _ = strings.Cut(x.Path, "?")
		r.at = index(r.t, a)
	}
}

func (r *replay) compare(a *pendingResponse) {
	r.t.Helper()
	a.read()
	want := normal(a.of.Status, a.of.Headers, a.of.Body, &r.etcds)
	headers := map[string]string{}
	for name := range a.header {
		switch lower := strings.ToLower(name); lower {
		case "content-type", "x-etcd-cluster-id", "x-etcd-index", "x-raft-index", "x-raft-term", "allow", "location":
			headers[lower] = a.header.Get(name)
		}
	}
	got := normal(a.status, headers, a.body.String(), &r.ours)
	same := reflect.DeepEqual(got, want)
	if why, meant := differences[a.of.ID]; meant && same {
		r.t.Errorf("%s is answered as by etcd: it is no difference any more (%s)", a.of.ID, why)
	} else if !meant && !same {
		r.t.Errorf("%s: %s %s\n got %s\nwant %s", a.of.ID, a.of.Method, a.of.Path, text(got), text(want))
	}
}

// indices converts a server's indices to offsets from the index of its first write. This makes
// Muster's and etcd's indices comparable.
type indices struct {
	first   int
	skipped []gap
}

type gap struct{ after, n int }

func (i *indices) relative(s string) int {
	n, _ := strconv.Atoi(s)
	for _, g := range slices.Backward(i.skipped) {
		if n > g.after {
			n = max(n-g.n, g.after)
		}
	}
	if n <= i.first {
		return 0
	}
	return n - i.first
}

// A reply is a response without the parts that may differ between runs.
type reply struct {
	Status  int
	Headers map[string]string
	Body    []any
	Text    string
}

func text(r reply) string {
	b, _ := json.Marshal(r) // r was decoded from JSON
	return string(b)
}

func normal(status int, headers map[string]string, body string, i *indices) reply {
	r := reply{Status: status, Headers: map[string]string{}}
	if status == http.StatusMovedPermanently {
		status = http.StatusTemporaryRedirect // since Go 1.26, ServeMux sends 307 instead of 301
	}
	if status == http.StatusTemporaryRedirect {
		return reply{Status: status, Headers: map[string]string{"location": headers["location"]}}
	}
	for name, v := range headers {
		switch name {
		case "x-etcd-index":
			v = fmt.Sprint(i.relative(v))
		case "x-etcd-cluster-id", "x-raft-index", "x-raft-term":
			v = "some"
		}
		r.Headers[name] = v
	}
	body = regexp.MustCompile(`\[([^ \]]+) != (\d{2,})\]`).ReplaceAllStringFunc(body, func(s string) string {
		left, n, _ := strings.Cut(strings.Trim(s, "[]"), " != ")
		return fmt.Sprintf("[%s != %d]", left, i.relative(n))
	})
	body = regexp.MustCompile(`/\d{20}`).ReplaceAllStringFunc(body, func(s string) string {
		return fmt.Sprintf("/#%d", i.relative(s[1:]))
	})
	if strings.HasPrefix(body, "http://") {
		body = regexp.MustCompile(`http://[0-9.:]+`).ReplaceAllString(body, "http://some")
	}
	body = regexp.MustCompile(`cleared \[\d+/`).ReplaceAllString(body, "cleared [some/")
	var before string
	for line := range strings.Lines(body) {
		if line == before {
			continue // skip duplicates: etcd's stream reports a deleted directory twice
		}
		before = line
		var v any
		if err := json.Unmarshal([]byte(line), &v); err != nil {
			r.Text = body
			return r
		}
		r.Body = append(r.Body, masked(v, "", i))
	}
	return r
}

func masked(v any, name string, i *indices) any {
	switch v := v.(type) {
	case map[string]any:
		for k, e := range v {
			v[k] = masked(e, k, i)
		}
		if name == "followers" { // drop the map's keys, which are member IDs and vary
			return slices.Collect(maps.Values(v))
		}
	case []any:
		for k, e := range v {
			v[k] = masked(e, name, i)
		}
		if name == "members" { // sort by content, because the order by member ID varies
			slices.SortFunc(v, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		}
	case float64:
		if strings.HasSuffix(name, "Success") || strings.HasSuffix(name, "Fail") {
			return "some"
		}
		switch name {
		case "watchers", "expireCount", "success", "fail", "current", "average", "standardDeviation", "minimum", "maximum":
			return "some"
		case "modifiedIndex", "createdIndex", "index":
			return i.relative(fmt.Sprint(int(v)))
		case "ttl":
			return int(v+5) / 10 // round to tens, because a slow machine reports a lower TTL
		}
	case string:
		switch name {
		case "expiration", "id", "name", "leader", "startTime", "peerURLs", "clientURLs":
			return "some"
		}
	}
	return v
}

// A pendingResponse is a response whose body may still be arriving.
type pendingResponse struct {
	of     exchange
	status int
	header http.Header
	body   bytes.Buffer
	done   chan struct{}
	cancel context.CancelFunc
}

// read reads the whole body or, for a stream, as many lines as etcd sent.
func (a *pendingResponse) read() {
	<-a.done
	a.cancel()
}

func index(t *testing.T, a *pendingResponse) int {
	t.Helper()
	n, err := strconv.Atoi(a.header.Get("X-Etcd-Index"))
	if err != nil {
		t.Fatalf("%s: X-Etcd-Index: %v", a.of.Path, err)
	}
	return n
}

// await sends a request like the method do. If x.Await is set, it retries until the response has
// the expected status, for up to 20 s.
func (m *member) await(t *testing.T, x exchange) *pendingResponse {
	t.Helper()
	a := m.do(t, x)
	for end := time.Now().Add(20 * time.Second); x.Await && a.status != x.Status && time.Now().Before(end); {
		a.read()
		time.Sleep(10 * time.Millisecond)
		a = m.do(t, x)
	}
	return a
}

// do sends a request and returns once the response has begun.
func (m *member) do(t *testing.T, x exchange) *pendingResponse {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var form io.Reader
	if x.Form != nil {
		form = strings.NewReader(*x.Form)
	}
	q, err := http.NewRequestWithContext(ctx, x.Method, m.url+x.Path, form)
	if err != nil {
		t.Fatal(err)
	}
	if x.Type != "" {
		q.Header.Set("Content-Type", x.Type)
	}
	if m.user != "" {
		q.Header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(m.user)))
	}
	if x.Authorization != "" {
		q.Header.Set("Authorization", x.Authorization)
	}
	resp, err := m.http.Do(q)
	if err != nil {
		t.Fatalf("%s: %v", x.ID, err)
	}
	a := &pendingResponse{of: x, status: resp.StatusCode, header: resp.Header, done: make(chan struct{}), cancel: cancel}
	go func() {
		defer close(a.done)
		defer resp.Body.Close()
		stream := bufio.NewReader(resp.Body)
		for {
			line, err := stream.ReadString('\n')
			a.body.WriteString(line)
			if err != nil || strings.Contains(x.Path, "stream=true") && strings.Contains(line, `"delete"`) {
				return
			}
		}
	}()
	return a
}
