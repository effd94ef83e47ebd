package v2http_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/core/api/v2http"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
)

// A scripted is a v2 handler that is backed by an in-memory member. A test can make the handler's
// calls to the member fail, or run code just before each call.
type scripted struct {
	*testing.T
	*grpc.ClientConn
	mux    http.ServeMux
	before func(request any) error // hook that runs before each unary call made for an HTTP client
}

func (s *scripted) Invoke(ctx context.Context, method string, request, reply any, o ...grpc.CallOption) error {
	if s.before != nil {
		if err := s.before(request); err != nil {
			return err
		}
	}
	return s.ClientConn.Invoke(ctx, method, request, reply, o...)
}

func withScript(t *testing.T, test func(*scripted)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		conn, err := grpc.NewClient("passthrough:///in-memory", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(membertest.Open(t).Dial))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		s := &scripted{T: t, ClientConn: conn}
		h := v2http.New(v2http.Config{
			Conn: s, Own: conn, Peek: s.peek, Status: func() v2http.Status { return v2http.Status{} },
		})
		must.Do(s, h.Register(func(pattern string, h http.Handler) error { s.mux.Handle(pattern, h); return nil }))
		test(s)
	})
}

func (s *scripted) kv() pb.KVClient { return pb.NewKVClient(s.ClientConn) }

// ask sends the handler a request given as "METHOD PATH [BODY]", with a timeout of one second. It
// returns the response's status and body, with quotation marks removed.
func (s *scripted) ask(request string) string {
	ctx, cancel := context.WithTimeout(s.Context(), time.Second)
	defer cancel()
	parts, w := append(strings.Fields(request), ""), httptest.NewRecorder()
	s.mux.ServeHTTP(w, httptest.NewRequestWithContext(ctx, parts[0], "/v2/"+parts[1], strings.NewReader(parts[2])))
	return strings.ReplaceAll(strings.TrimSpace(fmt.Sprint(w.Code, " ", w.Body)), `"`, "")
}

// play runs lines of the form "REQUEST => RESPONSE". In a response, "…" matches any text.
func (s *scripted) play(script string) {
	s.Helper()
	for line := range strings.Lines(strings.TrimSpace(script)) {
		request, want, _ := strings.Cut(strings.TrimSpace(line), " => ")
		pattern := regexp.MustCompile("(?s)^" + strings.ReplaceAll(regexp.QuoteMeta(want), "…", ".*") + "$")
		if got := s.ask(request); !pattern.MatchString(got) {
			s.Errorf("%.200s\n got %s\nwant %s", request, got, want)
		}
	}
}
