// Package recipetest provides helpers for the recipes' tests.
package recipetest

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// OnEach runs a test against Muster and, if it has been built, against etcd. CI builds it.
func OnEach(t *testing.T, test func(*testing.T, *mustertest.Cluster)) {
	t.Run("muster", func(t *testing.T) { test(t, mustertest.Start(t, 1)) })
	t.Run("etcd", func(t *testing.T) {
		etcd := prereq.Installed(t, "bench-etcd-server")
		t.Setenv("MUSTER_TEST_SERVER", `"`+etcd+`"`)
		test(t, mustertest.Start(t, 1))
	})
}

// Session opens a session that is closed when the test ends.
func Session(t *testing.T, c *sdk.Client, opts ...sdk.SessionOption) *sdk.Session {
	t.Helper()
	s, err := sdk.NewSession(t.Context(), c, opts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close(context.WithoutCancel(t.Context())) })
	return s
}

// AwaitKeys waits until exactly n keys exist under name/.
func AwaitKeys(t *testing.T, c *sdk.Client, name string, n int64) {
	t.Helper()
	for _, err := range c.Watch(t.Context(), name+"/", sdk.WithPrefix(), sdk.WithCreatedNotify()) {
		if err != nil {
			t.Fatal(err)
		}
		r, err := c.Get(t.Context(), name+"/", sdk.WithPrefix(), sdk.WithCountOnly())
		if err != nil {
			t.Fatal(err)
		}
		if r.Count == n {
			return
		}
	}
}

// Lossy returns a client that loses responses. While the counter lose is positive, each read from
// the connection decrements the counter and breaks the connection.
func Lossy(cluster *mustertest.Cluster) (c *sdk.Client, lose *atomic.Int32) {
	lose = new(atomic.Int32)
	return cluster.Open(sdk.Config{Dial: func(ctx context.Context, addr string) (net.Conn, error) {
		var d net.Dialer
		conn, err := d.DialContext(ctx, "tcp", addr)
		return lossy{conn, lose}, err
	}}), lose
}

type lossy struct {
	net.Conn
	lose *atomic.Int32
}

func (l lossy) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p)
	if n > 0 && l.lose.Load() > 0 && l.lose.Add(-1) >= 0 {
		_ = l.Conn.Close()
		return 0, net.ErrClosed
	}
	return n, err
}
