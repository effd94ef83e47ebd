package catalog_test

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/followtest"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// A followedCluster is an in-memory member with a hub, and a catalog that follows it.
type followedCluster struct {
	t       *testing.T
	network membertest.Network
	member  *membertest.Member
	writer  *sdk.Client
	user    string // the follower's user, if any

	cfg      catalog.Config
	c        *catalog.Catalog
	received atomic.Int64 // bytes that the follower's client has read

	mu      sync.Mutex
	changes []catalog.Change
}

// inCluster runs a test in a bubble, with a member but no follower yet.
func inCluster(t *testing.T, test func(*testing.T, *followedCluster)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, newFollowedCluster(t)) })
}

func newFollowedCluster(t *testing.T) *followedCluster {
	t.Helper()
	h := &followedCluster{t: t}
	h.cfg = catalog.Config{Follow: catalog.FollowUsed, File: filepath.Join(t.TempDir(), "registry")}
	h.bootstrap()
	h.connect()
	return h
}

// bootstrap starts a new cluster, which the follower cannot reach yet.
func (h *followedCluster) bootstrap() {
	h.member = followtest.Open(h.t).Member
	h.writer = h.member.Client(h.t)
}

func (h *followedCluster) connect()    { h.network.Set("a:1", h.member) }
func (h *followedCluster) disconnect() { h.network.Set("a:1", nil) }

func (h *followedCluster) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// write runs steps of golden.Write, and returns the revision of the last.
func (h *followedCluster) write(steps ...string) (rev int64) {
	h.t.Helper()
	for _, step := range steps {
		rev = golden.Write(h.t, h.writer, step)
	}
	return rev
}

type countedConn struct {
	net.Conn
	n *atomic.Int64
}

func (c countedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.n.Add(int64(n))
	return n, err
}

// start starts the follower with a new client, after stopping the previous one.
func (h *followedCluster) start() {
	h.t.Helper()
	if h.c != nil {
		h.c.Close()
		h.cfg.Client.Close()
	}
	cfg := sdk.Config{Endpoints: []string{"a:1"}, Dial: func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := h.network.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return countedConn{conn, &h.received}, nil
	}}
	if h.user != "" {
		cfg.Username, cfg.Password = h.user, membertest.Password
	}
	client, err := sdk.Open(h.t.Context(), cfg)
	must.Do(h.t, err)
	h.changes = nil
	h.cfg.Client, h.cfg.OnChange = client, func(ch catalog.Change) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.changes = append(h.changes, ch)
	}
	c, err := catalog.Open(h.t.Context(), h.cfg)
	must.Do(h.t, err)
	c.FollowLinks()
	h.c = c
	h.t.Cleanup(func() { c.Close(); client.Close() })
}

// takeChanges returns the changes since the last call.
func (h *followedCluster) takeChanges() []catalog.Change {
	synctest.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	changes := h.changes
	h.changes = nil
	return changes
}

func (h *followedCluster) require(topics ...catalog.Topic) *catalog.Snapshot {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), time.Minute)
	defer cancel()
	s, err := h.c.Require(ctx, topics...)
	must.Do(h.t, err)
	return s
}

func (h *followedCluster) await(rev int64) *catalog.Snapshot {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), time.Minute)
	defer cancel()
	must.Do(h.t, h.c.Await(ctx, rev))
	return h.c.Snapshot()
}

func svc(name string) catalog.Topic { return catalog.ServiceTopic("", name) }

// want checks the follower's view of some services, without using them.
func (h *followedCluster) want(when, want string, names ...string) {
	h.t.Helper()
	s := h.c.Snapshot()
	var got []string
	for _, name := range names {
		if s == nil || !catalog.Holds(s, svc(name)) {
			got = append(got, name+"?")
			continue
		}
		var ids []string
		if v := s.Service("", name); v != nil {
			for _, i := range v.Instances {
				ids = append(ids, i.Instance.ID)
			}
			if !v.RetainedSince.IsZero() {
				name += "(retained)"
			}
		}
		got = append(got, fmt.Sprint(name, ids))
	}
	if got := strings.Join(got, " "); got != want {
		h.t.Errorf("%s: the catalog has %s, want %s", when, got, want)
	}
}
