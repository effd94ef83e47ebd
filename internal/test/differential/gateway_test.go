package differential

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/coder/websocket"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// gatewayFile holds a request for every route of the JSON gateway, with the response of etcd 3.7.3.
// The flags -etcd and -rewrite (make differential-record) regenerate it.
const gatewayFile = "testdata/gateway-etcd-3.7.3.txt"

func TestTheGatewayAnswersAsEtcdDid(t *testing.T) {
	slot.Parallel(t)
	name, command := "muster", []string{opts.etcd}
	if opts.etcd == "" {
		command = musterCommand(t)
	} else {
		name = "etcd"
	}
	s, err := startServer(t.Context(), name, command, scratch(t), 1)
	if err != nil {
		t.Fatal(err)
	}
	defer stop(t, s)
	datadriven.RunTest(t, gatewayFile, func(t *testing.T, d *datadriven.TestData) string {
		lines, who := -1, ""
		d.MaybeScanArgs(t, "lines", &lines)
		d.MaybeScanArgs(t, "as", &who)
		server := "http://" + s.members[0].Client
		if name, password, both := strings.Cut(who, ":"); both {
			who = token(t, server, name, password)
		}
		if d.Cmd == "socket" {
			return converse(t, server+d.CmdArgs[0].Key, d.Input, who, lines)
		}
		q := request(t, strings.ToUpper(d.Cmd), server+d.CmdArgs[0].Key, d.Input)
		if who != "" {
			q.Header.Set("Authorization", who)
		}
		return fetch(t, q, lines)
	})
	if opts.etcd == "" {
		requireEveryMethod(t, s.members[0].Client)
	}
}

func request(t *testing.T, method, url, body string) *http.Request {
	t.Helper()
	q, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	return q
}

// token authenticates a user and returns the token.
func token(t *testing.T, server, name, password string) string {
	t.Helper()
	r, err := http.DefaultClient.Do(request(t, http.MethodPost, server+"/v3/auth/authenticate", fmt.Sprintf(`{"name":%q,"password":%q}`, name, password)))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	var got struct{ Token string }
	if err := json.NewDecoder(r.Body).Decode(&got); err != nil || got.Token == "" {
		t.Fatalf("%s cannot authenticate: %d, %v", name, r.StatusCode, err)
	}
	return got.Token
}

// fetch returns the status and body of a response, or the first lines of a stream.
func fetch(t *testing.T, q *http.Request, lines int) string {
	t.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: requestTimeout}
	r, err := client.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	out := fmt.Sprintf("%d %s\n", r.StatusCode, r.Header.Get("Content-Type"))
	for body := bufio.NewReader(r.Body); lines != 0; lines-- {
		line, err := body.ReadString('\n')
		out += ownMarks.Replace(compactJSON(line))
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatalf("%s: %v after %s", q.URL.Path, err, out)
		}
	}
	return strings.TrimRight(out, "\n") + "\n"
}

// converse sends each line of input over a WebSocket. Like a browser script, it waits for a
// response before it sends the next line. The parameter "lines" is the number of responses to
// return. If it is negative, converse returns all responses until the server closes the connection.
func converse(t *testing.T, url, input, token string, lines int) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	var offer []string
	if token != "" {
		offer = []string{"Bearer", token}
	}
	conn, _, err := websocket.Dial(ctx, url, &websocket.DialOptions{Subprotocols: offer})
	if err != nil {
		t.Fatalf("%s: %v", url, err)
	}
	defer conn.CloseNow()
	out, rest := "", strings.Split(input, "\n")
	for ; lines != 0; lines-- {
		if len(rest) > 0 {
			if err := conn.Write(ctx, websocket.MessageText, []byte(rest[0])); err != nil {
				t.Fatal(err)
			}
			rest = rest[1:]
		}
		_, message, err := conn.Read(ctx)
		if err != nil && lines < 0 && ctx.Err() == nil {
			break
		}
		if err != nil {
			t.Fatalf("%s: %v after %s", url, err, out)
		}
		out += ownMarks.Replace(compactJSON(string(message))) + "\n"
	}
	return out
}

// compactJSON removes the spaces that protojson inserts at random, depending on the binary.
func compactJSON(line string) string {
	var b bytes.Buffer
	line = strings.ReplaceAll(line, "\u00a0", " ") // error messages may contain non-breaking spaces
	if err := json.Compact(&b, []byte(line)); err != nil {
		return line // not JSON
	}
	if strings.HasSuffix(line, "\n") {
		b.WriteByte('\n')
	}
	return b.String()
}

// marks lists the replacements that mask server-specific values.
type marks []struct {
	found *regexp.Regexp
	put   string
}

var ownMarks = marks{
	{regexp.MustCompile(`"(cluster_id|member_id|ID|leader|memberID|raft_term|raftTerm|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse|hash|compact_revision)":"?\d{5,}"?`), `"$1":…`},
	{regexp.MustCompile(`"(raft_term|raftTerm|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse|hash)":"?\d+"?`), `"$1":…`},
	{regexp.MustCompile(`"TTL":"(599|600)"`), `"TTL":"600"`},
	{regexp.MustCompile(`127\.0\.0\.1:\d{5}`), `host:port`},
	// the order of members depends on their IDs
	{regexp.MustCompile(`("member":.*"members":)\[.*\]`), `$1…`},
	{regexp.MustCompile(`"blob":"[^"]+"`), `"blob":…`},
	{regexp.MustCompile(`"token":"[^"]+"`), `"token":…`},
}

// Replace applies all replacements to s.
func (m marks) Replace(s string) string {
	for _, mark := range m {
		s = mark.found.ReplaceAllString(s, mark.put)
	}
	return s
}

// requireEveryMethod checks that every gRPC method in access.Methods was called. When you add a
// method, add a request for it to gatewayFile.
func requireEveryMethod(t *testing.T, client string) {
	t.Helper()
	metrics := fetch(t, request(t, http.MethodGet, "http://"+client+"/metrics", ""), -1)
	for _, m := range access.Methods() {
		if m.Service == "grpc.health.v1.Health" || strings.HasPrefix(m.Service, "musterpb.") || m.Name == "RangeStream" {
			continue // these methods have no HTTP route in etcd either
		}
		called := fmt.Sprintf(`grpc_server_started_total{grpc_method=%q,grpc_service=%q,grpc_type=%q} `, m.Name, m.Service, m.Shape)
		if _, count, found := strings.Cut(metrics, called); !found || strings.HasPrefix(count, "0\n") {
			t.Errorf("%s has no request for /%s/%s", gatewayFile, m.Service, m.Name)
		}
	}
}
