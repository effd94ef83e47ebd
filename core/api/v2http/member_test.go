package v2http_test

import (
	"context"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/server"
)

// member is a real server in a single-member cluster.
type member struct {
	url  string
	http *http.Client
	conn *grpc.ClientConn
	node server.Node
	user string // default credentials, as NAME:PASSWORD
}

func start(t testing.TB) *member {
	t.Helper()
	cfg := server.Default()
	cfg.DataDir = filepath.Join(t.TempDir(), "data")
	cfg.ListenClientURLs = []string{"http://127.0.0.1:0"}
	cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}
	// A short election timeout allows one-second leases.
	cfg.ElectionTimeout, cfg.HeartbeatInterval = 500*time.Millisecond, 50*time.Millisecond
	cfg.UnsafeNoFsync, cfg.BcryptCost = true, authn.MinCost
	var n server.Node
	cfg.OpenNode = func(ctx context.Context, c node.Config) (_ server.Node, err error) {
		n, err = node.Open(ctx, c)
		return n, err
	}
	s, err := server.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := s.Close(ctx); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	for n.View().Level < machine.Latest { // the first leader raises the feature level
		select {
		case <-n.Done():
			t.Fatal(n.Err())
		case <-time.After(10 * time.Millisecond):
		}
	}
	m := &member{url: s.ClientURLs()[0], node: n}
	m.http = &http.Client{
		Transport:     &http.Transport{},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	t.Cleanup(m.http.CloseIdleConnections)
	if m.conn, err = grpc.NewClient(strings.TrimPrefix(m.url, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials())); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.conn.Close() })
	return m
}
