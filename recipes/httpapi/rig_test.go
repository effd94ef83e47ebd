package httpapi_test

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/httpapi"
	"github.com/musterhq/muster/sdk"
)

// rig is a real member with the API mounted, accessed as one user.
type rig struct {
	*testing.T
	ctx       context.Context
	url, user string
	client    *sdk.Client // logged in as root
	api       *httpapi.API
}

func newRig(t *testing.T, adjust ...func(*httpapi.Config)) rig {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	cfg, mounted := server.Default(), make(chan *httpapi.API, 1)
	cfg.DataDir, cfg.UnsafeNoFsync, cfg.BcryptCost, cfg.Logger = t.TempDir(), true, 4, slog.New(slog.DiscardHandler)
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	cfg.Background = append(cfg.Background, func(ctx context.Context, local server.InProcess) error {
		client := must.Get(sdk.Open(ctx, sdk.Config{
			Endpoints: []string{"in-process:0"}, Dial: local.Dial(access.Part{Name: "recipes"}),
		}))
		defer client.Close()
		config := httpapi.Config{Client: client, Lasting: local.Lasting}
		for _, f := range adjust {
			f(&config)
		}
		api := httpapi.New(ctx, config)
		defer api.Close()
		mounted <- must.Get(api, api.Mount(local.Handle))
		local.Serving()
		<-ctx.Done()
		return nil
	})
	s := must.Get(server.Open(ctx, cfg))
	<-s.Ready()
	client := must.Get(sdk.Open(ctx, sdk.Config{Endpoints: s.ClientURLs(), Username: "root", Password: "secret"}))
	t.Cleanup(func() { client.Close(); s.Close(context.WithoutCancel(ctx)) })
	return rig{T: t, ctx: ctx, url: s.ClientURLs()[0], client: client, api: <-mounted}
}

// answer has the fields of all responses and events.
type answer struct {
	Error, ID, Lease, Key, Value                         string
	Base64                                               []byte `json:"value_base64"`
	Revision, Attempt, Seq, Missed, Ready, Working, Dead int64
	Retried, Status                                      int
	More                                                 bool
	eventID                                              string
}

// send sends a request given as "METHOD PATH BODY", where PATH is relative to /v1/.
func (r rig) send(request, accept string) (*http.Response, error) {
	part := append(strings.SplitN(request, " ", 3), "")
	q := must.Get(http.NewRequestWithContext(r.ctx, part[0], r.url+"/v1/"+part[1], strings.NewReader(part[2])))
	q.Header.Set("Accept", accept)
	if r.user != "" {
		q.SetBasicAuth(r.user, "secret")
	}
	return http.DefaultClient.Do(q)
}

func (r rig) want(code int, request string) (a answer) {
	r.Helper()
	got := must.Get(r.send(request, "*/*"))
	body := must.Get(io.ReadAll(got.Body))
	if err := json.Unmarshal(body, &a); got.StatusCode != code || code != http.StatusNoContent && err != nil {
		r.Errorf("%.100s: got %s %.300s, want %d", request, got.Status, body, code)
	}
	return a
}

// later sends a blocking request in the background and returns a channel for its response.
func (r rig) later(code int, request string) <-chan answer {
	done := make(chan answer, 1)
	go func() { done <- r.want(code, request) }()
	return done
}

func (r rig) awaitKeys(prefix string, n int64) {
	for must.Get(r.client.Get(r.ctx, prefix, sdk.WithPrefix())).Count != n {
		<-time.After(5 * time.Millisecond)
	}
}

type stream struct {
	*testing.T
	io.Closer
	lines *bufio.Scanner
}

func (r rig) stream(request string) stream {
	body := must.Get(r.send(request, "text/event-stream")).Body
	return stream{r.T, body, bufio.NewScanner(body)}
}

func (s stream) next(event string) (a answer) {
	s.Helper()
	fields := map[string]string{}
	for fields["data"] == "" && s.lines.Scan() {
		name, value, _ := strings.Cut(s.lines.Text(), ": ")
		fields[name] = value
	}
	if fields["event"] != event || json.Unmarshal([]byte(fields["data"]), &a) != nil {
		s.Fatalf("got %v, want the event %s", fields, event)
	}
	a.eventID = fields["id"]
	return a
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}
