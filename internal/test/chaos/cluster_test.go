package chaos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

// waitTimeout returns the timeout for steps that take at most a second on an idle machine. The
// timeout is larger for long runs, during which the machine is more likely to become overloaded.
func waitTimeout() time.Duration {
	if *stormTime > 0 || *killCount > 0 || *registryFlag > 0 {
		return 5 * time.Minute
	}
	return time.Minute
}

// A host is the environment in which a member runs.
type host struct {
	ip   string
	wrap []string // command line prefix
	dir  string   // data directory; empty for the default on disk
	args []string // extra arguments
	// offset shifts the monotonic and boot-time clocks.
	offset time.Duration
}

// loopback returns n hosts that use free loopback ports.
func loopback(n int) []host {
	h := make([]host, n)
	for i := range h {
		h[i].ip = "127.0.0.1"
	}
	return h
}

// A cluster is a set of supervised members. Its ctx is canceled at the first failure.
type cluster struct {
	t       *testing.T
	ctx     context.Context
	cancel  context.CancelCauseFunc
	wg      sync.WaitGroup // the supervisors
	home    string         // directory for logs and data, kept after a failure
	members []*member
	initial string // the --initial-cluster flag
	http    *http.Client
	admin   *clientv3.Client
	clients struct {
		sync.Mutex
		all []io.Closer
	}
}

// startCluster bootstraps a cluster and waits until all members are ready.
func startCluster(t *testing.T, hosts []host) *cluster {
	t.Helper()
	home, err := os.MkdirTemp("", "muster-chaos-") //nolint:usetesting // it is kept if the test fails
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, home: home, http: &http.Client{Transport: &http.Transport{
		// A dial can continue after its request is canceled. The timeout makes sure that the dial
		// ends before the test does.
		DisableKeepAlives: true, DialContext: (&net.Dialer{Timeout: time.Second}).DialContext,
	}}}
	c.ctx, c.cancel = context.WithCancelCause(t.Context())
	t.Cleanup(c.close)
	c.handleInterrupts()
	var initial []testcluster.Member
	for i, h := range hosts {
		name := fmt.Sprintf("m%d", i+1)
		m := &member{cluster: c, daemon: testcluster.NewDaemon(name), host: h, state: "new"}
		m.Name, m.Dir = name, cmp.Or(h.dir, filepath.Join(home, name))
		m.Client, m.Peer = c.addresses(h)
		m.Supervisor = testcluster.NewSupervisor(m.daemon, m.command)
		c.members, initial = append(c.members, m), append(initial, m.Member)
	}
	c.initial = testcluster.InitialCluster(initial...)
	for _, m := range c.members {
		c.wg.Go(func() {
			if err := m.Run(c.ctx); err != nil {
				c.fail("%v", err)
			}
		})
	}
	c.admin = c.etcdClient(c.endpoints()...)
	c.awaitReady(c.members...)
	return c
}

// addresses returns the client and peer addresses for h. On loopback it picks free ports below the
// ephemeral range.
func (c *cluster) addresses(h host) (client, peer string) {
	if h.ip != "127.0.0.1" {
		return h.ip + ":2379", h.ip + ":2380"
	}
	return testcluster.FreeAddr(c.t), testcluster.FreeAddr(c.t)
}

var errInterrupted = errors.New("interrupted")

// handleInterrupts shuts the run down cleanly on Ctrl-C.
func (c *cluster) handleInterrupts() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	c.wg.Go(func() {
		defer signal.Stop(signals)
		select {
		case s := <-signals:
			c.t.Errorf("interrupted: %v", s)
			c.cancel(errInterrupted)
		case <-c.ctx.Done():
		}
	})
}

// fail records a failure and ends the run. It may be called from any goroutine.
func (c *cluster) fail(format string, args ...any) {
	c.t.Errorf(format, args...)
	c.cancel(errors.New("the run has failed"))
}

// close stops all members. Logs and data are kept after a failure.
func (c *cluster) close() {
	c.cancel(errors.New("the run is over"))
	c.closeClients()
	c.wg.Wait()
	for _, m := range c.members {
		if err := m.daemon.CheckTrace(); err != nil {
			c.t.Error(err)
		}
	}
	if !c.t.Failed() && !*keepFlag || errors.Is(context.Cause(c.ctx), errInterrupted) {
		os.RemoveAll(c.home)
		return
	}
	for _, m := range c.members {
		err := m.daemon.SaveLog(c.home)
		if !strings.HasPrefix(m.Dir, c.home) {
			err = errors.Join(err, os.CopyFS(filepath.Join(c.home, m.Name), os.DirFS(m.Dir)))
		}
		if err != nil {
			c.t.Logf("save the log of %s: %v", m.Name, err)
		}
	}
	fmt.Printf("the members' logs and data are kept in %s\n", c.home)
}

func (c *cluster) endpoints() []string {
	var e []string
	for _, m := range c.members {
		e = append(e, m.Client)
	}
	return e
}

// await calls the condition function repeatedly until it returns nil. It returns the time that this
// took.
func (c *cluster) await(what string, condition func() error) time.Duration {
	c.t.Helper()
	began := time.Now()
	if err := testcluster.Poll(c.ctx, waitTimeout(), 10*time.Millisecond, condition); err != nil {
		if c.ctx.Err() == nil {
			c.fail("condition not met within %v: %s: %v", waitTimeout(), what, err)
		}
		c.t.FailNow()
	}
	return time.Since(began)
}

func (c *cluster) awaitReady(members ...*member) {
	c.t.Helper()
	for _, m := range members {
		c.await(m.Name+" is ready", func() error { return m.ready(c.ctx) })
	}
}

// pause sleeps for d or until the run ends.
func (c *cluster) pause(d time.Duration) {
	select {
	case <-time.After(d):
	case <-c.ctx.Done():
		c.t.FailNow()
	}
}

var errNoLeader = errors.New("no member reports being the leader")

// leader polls the members until one reports that it is the leader.
func (c *cluster) leader() *member {
	c.t.Helper()
	var leader *member
	c.await("a member leads", func() error {
		leader = c.lookForLeader()
		if leader == nil {
			return errNoLeader
		}
		return nil
	})
	return leader
}

// lookForLeader queries each member once and returns the leader, or nil.
func (c *cluster) lookForLeader() *member {
	for _, m := range c.members {
		st, err := c.status(m)
		if err == nil && st.Leader != 0 && st.Leader == st.Header.MemberId {
			return m
		}
	}
	return nil
}

func (c *cluster) status(m *member) (*clientv3.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(c.ctx, 500*time.Millisecond)
	defer cancel()
	return c.admin.Status(ctx, m.Client)
}

// term returns a member's raft term, retrying until the member responds.
func (c *cluster) term(m *member) (term uint64) {
	c.t.Helper()
	c.await(m.Name+" answers", func() error {
		st, err := c.status(m)
		if err == nil {
			term = st.RaftTerm
		}
		return err
	})
	return term
}

// etcdClient opens an official etcd client that is closed when the test ends.
func (c *cluster) etcdClient(endpoints ...string) *clientv3.Client {
	cl, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, DialTimeout: 2 * time.Second, BackoffWaitBetween: 10 * time.Millisecond,
		DialKeepAliveTime: 6 * time.Second, DialKeepAliveTimeout: time.Second,
		DialOptions: []grpc.DialOption{testcluster.FastReconnect},
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.trackClient(cl)
	return cl
}

// trackClient records a client so that closeClients will close it.
func (c *cluster) trackClient(cl io.Closer) {
	c.clients.Lock()
	defer c.clients.Unlock()
	c.clients.all = append(c.clients.all, cl)
}

// closeClients closes all tracked clients. It is idempotent.
func (c *cluster) closeClients() {
	c.clients.Lock()
	defer c.clients.Unlock()
	for _, cl := range c.clients.all {
		_ = cl.Close() // closing may fail if a connection is broken
	}
	c.clients.all = nil
}
