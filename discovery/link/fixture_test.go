package link

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// bubble runs a test in simulated time.
func bubble(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// pass lets simulated time pass.
func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

type dialer = func(context.Context, string) (net.Conn, error)

// A centre is a data centre with one member. All centres have the same cluster ID, like clusters
// bootstrapped with the same flags.
type centre struct {
	*sdk.Client
	t      *testing.T
	name   string
	member *membertest.Member

	mu    sync.Mutex
	wan   dialer // the dialer for links to other centres; nil during a network partition
	conns []net.Conn
	thaw  chan struct{} // closed when a silent partition ends
}

func newCentre(t *testing.T, name string) *centre {
	c := &centre{t: t, name: name}
	c.bootstrapAgain()
	c.ok(linkstate.SetName(t.Context(), c.Client, name, false))
	c.heal()
	return c
}

// bootstrapAgain replaces the cluster with an empty, unnamed and partitioned one.
func (c *centre) bootstrapAgain() {
	c.cut()
	c.member = membertest.Open(c.t)
	c.Client = c.member.Client(c.t)
}

func (c *centre) ok(_ any, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *centre) cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		conn.Close()
	}
	c.wan, c.conns = nil, nil
}

func (c *centre) heal() { c.route(c.member.Dial) }

// route makes new connections use the dialer d.
func (c *centre) route(d dialer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wan = d
}

func (c *centre) dial(ctx context.Context, addr string) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.wan == nil {
		return nil, errors.New("no route")
	}
	conn, err := c.wan(ctx, addr)
	if err != nil {
		return nil, err
	}
	c.conns = append(c.conns, conn)
	return wanConn{conn, c}, nil
}

// silence delays all traffic on the links' connections until heal is called.
func (c *centre) silence() (heal func()) {
	thaw := make(chan struct{})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.thaw = thaw
	return func() { close(thaw) }
}

// A wanConn is a link's connection to a centre.
type wanConn struct {
	net.Conn
	to *centre
}

func (c wanConn) wait() {
	c.to.mu.Lock()
	thaw := c.to.thaw
	c.to.mu.Unlock()
	if thaw != nil {
		<-thaw
	}
}

func (c wanConn) Read(p []byte) (int, error) {
	defer c.wait()
	return c.Conn.Read(p)
}

func (c wanConn) Write(p []byte) (int, error) {
	c.wait()
	return c.Conn.Write(p)
}

func (c *centre) config(from *centre, changes ...func(*Config)) Config {
	cfg := Config{DC: from.name, Client: c.Client, Source: sdk.Config{Endpoints: []string{"far:1"}, Dial: from.dial}}
	for _, change := range changes {
		change(&cfg)
	}
	return cfg
}

func keys(from, to string) func(*Config) { return func(cfg *Config) { cfg.From, cfg.To = from, to } }

func accepting(cfg *Config) { cfg.AcceptSource = true }

// link starts a replicator and lets it run for a second. The returned function stops the replicator
// and returns the result of Run.
func (c *centre) link(from *centre, changes ...func(*Config)) (stop func() error) {
	ctx, cancel := context.WithCancel(c.t.Context())
	done, cfg := make(chan error, 1), c.config(from, changes...)
	go func() { done <- Run(ctx, cfg) }()
	stop = sync.OnceValue(func() error { cancel(); return <-done })
	c.t.Cleanup(func() { stop() })
	pass(time.Second)
	return stop
}

func (c *centre) put(key, value string, opts ...sdk.Option) {
	c.t.Helper()
	c.ok(c.Txn(c.t.Context(), sdk.Txn{Then: []sdk.Op{sdk.OpPut(key, []byte(value), opts...)}}))
}

func (c *centre) del(prefix string) { c.ok(c.Delete(c.t.Context(), prefix, sdk.WithPrefix())) }

func (c *centre) rev() int64 {
	id, err := linkstate.Identify(c.t.Context(), c.Client)
	c.ok(id, err)
	return id.Revision
}

func (c *centre) compact() {
	c.put("/other", "")
	c.ok(nil, c.Compact(c.t.Context(), c.rev()))
}

func web(id any) registry.Ref { return registry.Ref{NS: "default", Svc: "web", ID: fmt.Sprint(id)} }

func (c *centre) register(id any, addr string, changes ...func(*registry.Instance)) {
	in := registry.Instance{
		NS: "default", Svc: "web", ID: web(id).ID, Node: "h1",
		Endpoints: []registry.Endpoint{{Name: "http", Addr: addr, Port: 80}},
	}
	for _, change := range changes {
		change(&in)
	}
	c.put(web(id).InstanceKey(), string(in.Encode()))
}

func (c *centre) fail(id any) { c.put(web(id).HealthKey(), `{"status":"CRITICAL"}`) }

// under returns the keys under prefix, with the prefix removed.
func (c *centre) under(prefix string, opts ...sdk.Option) map[string]string {
	c.t.Helper()
	r, err := c.Get(c.t.Context(), prefix, append(opts, sdk.WithPrefix())...)
	c.ok(r, err)
	out := map[string]string{}
	for _, kv := range r.KVs {
		out[strings.TrimPrefix(kv.Key, prefix)] = string(kv.Value)
	}
	return out
}

// cursor returns the cursor of the first replica.
func (c *centre) cursor() linkstate.Cursor {
	copies, err := linkstate.Copies(c.t.Context(), c.Client)
	c.ok(copies, err)
	return copies[0].Cursor
}

// mirrors checks that the local replica of a registry equals its source.
func (c *centre) mirrors(from *centre) {
	c.t.Helper()
	want := from.under(registry.Prefix)
	maps.DeleteFunc(want, func(key, _ string) bool { return strings.HasPrefix(key, "dc/") || strings.HasPrefix(key, "note/") })
	equal(c.t, c.under(linkstate.Key(from.name, registry.Prefix)), want)
}

// equal compares the printed forms of two values.
func equal(t *testing.T, got, want any) {
	t.Helper()
	if g, w := fmt.Sprint(got), fmt.Sprint(want); g != w {
		t.Fatalf("\n got %.600s\nwant %.600s", g, w)
	}
}

func contains(t *testing.T, got any, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		t.Fatalf("%v\nlacks %q", got, want)
	}
}
