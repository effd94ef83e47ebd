//go:build linux

package platform

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
)

const quota = 8 << 20

type member struct {
	*process
	url, peerURL, dns string
	// admin is an etcd client that is logged in as root. Unlike the SDK, it keeps working without
	// an error when the cluster is restored or replaced.
	admin *clientv3.Client
}

// address returns the host and port of the client URL.
func (m *member) address() string { return strings.TrimPrefix(m.url, "https://") }

type cluster struct {
	w       *world
	name    string
	members []*member
	next    int          // the member that gets the next administrative request
	root    *http.Client // has the root role
	// managed means that the cluster is created with --init, and issues its own certificates.
	managed bool
	export  string // the file with the latest CA keys of a managed cluster
}

func (w *world) newCluster(name string, size int, managed bool) *cluster {
	c := &cluster{w: w, name: name, managed: managed}
	for i := range size {
		m := &member{process: w.newProcess(name + strconv.Itoa(i+1))}
		m.url, m.peerURL, m.dns = "https://"+w.listenAddress(), "https://"+w.listenAddress(), w.listenAddress()
		m.args = []string{
			"server", "--listen-client-urls=" + m.url, "--listen-peer-urls=" + m.peerURL, "--dns-listen=" + m.dns,
			"--bcrypt-cost=4", "--quota-backend-bytes=" + strconv.Itoa(quota), "--suspect-time=3s", "--unsafe-no-fsync",
		}
		c.members = append(c.members, m)
	}
	if managed {
		return c // see cluster.found
	}
	tlsFlags := testcluster.TLSFlags(w.credentials("member"), w.credentials("member"))
	for _, m := range c.members {
		m.args = slices.Concat(m.args, tlsFlags, []string{"--initial-root-password-file=password"}, c.identity(m))
	}
	c.connect(w.tlsOf("root"))
	return c
}

// connect creates the clients that act as root.
func (c *cluster) connect(config *tls.Config) {
	c.root = c.w.httpClient(config.Clone())
	for _, m := range c.members {
		m.admin = c.w.etcdClient(clientv3.Config{Endpoints: []string{m.url}, TLS: config.Clone()})
	}
}

func (w *world) etcdClient(config clientv3.Config) *clientv3.Client {
	config.Logger = zap.NewNop()
	config.DialOptions = []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
		Backoff: backoff.Config{BaseDelay: pollInterval, Multiplier: 1, MaxDelay: pollInterval}, MinConnectTimeout: requestTime,
	})}
	client, err := clientv3.New(config)
	w.must(err)
	w.onClose(func() { _ = client.Close() })
	return client
}

// identity returns the flags that are passed both to a member and to the command that restores it.
func (c *cluster) identity(m *member) []string {
	var peers []string
	for _, peer := range c.members {
		peers = append(peers, peer.name+"="+peer.peerURL)
	}
	return []string{"--name=" + m.name, "--data-dir=" + m.name, "--initial-advertise-peer-urls=" + m.peerURL, "--initial-cluster=" + strings.Join(peers, ",")}
}

func (c *cluster) endpoints() []string {
	var urls []string
	for _, m := range c.members {
		urls = append(urls, m.url)
	}
	return urls
}

// start starts the members that are stopped, and waits until all are healthy.
func (c *cluster) start() {
	for _, m := range c.members {
		if m.daemon.Stopped() {
			m.start()
		}
	}
	for _, m := range c.members {
		c.w.retry(m.name+" becomes healthy", func() error {
			_, err := call(c.w.ctx, c.root, http.MethodGet, m.url+"/health", "")
			return err
		})
	}
}

func (c *cluster) kill() {
	for _, m := range c.members {
		m.kill()
	}
}

// destroy kills the members and deletes their data.
func (c *cluster) destroy() {
	c.kill()
	for _, m := range c.members {
		c.w.must(os.RemoveAll(c.w.path(m.name)))
	}
}

func (c *cluster) hasQuorum() bool {
	running := slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return !m.up.Load() })
	return len(running) > len(c.members)/2
}

// anyMember returns one of the running members, in round-robin order.
func (c *cluster) anyMember() *member {
	for range c.members {
		c.next++
		if m := c.members[c.next%len(c.members)]; m.up.Load() {
			return m
		}
	}
	c.w.must(fmt.Errorf("no member of %s is up", c.name))
	return nil
}

// do repeats an idempotent request as root until it succeeds.
func (c *cluster) do(what string, request func(context.Context, *clientv3.Client) error) {
	c.w.retry(what+" in "+c.name, func() error {
		ctx, cancel := context.WithTimeout(c.w.ctx, requestTime)
		defer cancel()
		return request(ctx, c.anyMember().admin)
	})
}

// call is like cluster.do, but sends a request to the HTTP API.
func (c *cluster) call(method, path, body string) (r response) {
	c.w.retry(method+" "+path+" in "+c.name, func() (err error) {
		r, err = call(c.w.ctx, c.root, method, c.anyMember().url+path, body)
		if method == http.MethodDelete && r.code == http.StatusNotFound {
			return nil // an earlier attempt succeeded
		}
		return err
	})
	return r
}

// ctlArgs returns the arguments that run `muster ctl` as root.
func (c *cluster) ctlArgs(args ...string) []string {
	login := c.w.credentials("root").ClientFlags("")
	if c.managed {
		login = []string{"--profile=" + c.adminProfile()}
	}
	return slices.Concat([]string{"ctl", "--endpoints=" + c.anyMember().url}, login, args)
}

func (c *cluster) tryCtl(args ...string) (string, error) { return c.w.command(c.ctlArgs(args...)...) }

// ctl is like cluster.do, but runs `muster ctl` and returns its output.
func (c *cluster) ctl(args ...string) (out string) {
	c.w.retry("ctl in "+c.name, func() (err error) {
		out, err = c.tryCtl(args...)
		return err
	})
	return out
}

// put writes a key and returns the revision of the write.
func (c *cluster) put(key, value string) (revision int64) {
	c.do("put "+key, func(ctx context.Context, admin *clientv3.Client) error {
		r, err := admin.Put(ctx, key, value)
		if err == nil {
			revision = r.Header.Revision
		}
		return err
	})
	return revision
}

// delete deletes a key and returns the store's revision afterwards.
func (c *cluster) delete(key string) (revision int64) {
	c.do("delete "+key, func(ctx context.Context, admin *clientv3.Client) error {
		r, err := admin.Delete(ctx, key)
		if err == nil {
			revision = r.Header.Revision
		}
		return err
	})
	return revision
}

func (c *cluster) revision() int64 { return c.delete("absent") }

// compact discards all past revisions.
func (c *cluster) compact() {
	c.w.logf("compact %s", c.name)
	revision := c.revision()
	c.do("compact", func(ctx context.Context, admin *clientv3.Client) error {
		_, err := admin.Compact(ctx, revision, clientv3.WithCompactPhysical())
		return except(err, rpctypes.ErrCompacted)
	})
}

// except returns nil if err matches harmless, and err otherwise.
func except(err, harmless error) error {
	if errors.Is(err, harmless) {
		return nil
	}
	return err
}

// addUser creates a user with a role of the same name that may read the prefixes.
func (c *cluster) addUser(name, password string, prefixes ...string) {
	c.addRole(name, prefixes...)
	c.do("add the user "+name, func(ctx context.Context, admin *clientv3.Client) error {
		_, userErr := admin.UserAdd(ctx, name, password)
		_, grantErr := admin.UserGrantRole(ctx, name, name)
		return errors.Join(except(userErr, rpctypes.ErrUserAlreadyExist), grantErr)
	})
}

// addRole creates a role that may read the prefixes.
func (c *cluster) addRole(name string, prefixes ...string) {
	c.do("add the role "+name, func(ctx context.Context, admin *clientv3.Client) error {
		_, err := admin.RoleAdd(ctx, name)
		return except(err, rpctypes.ErrRoleAlreadyExist)
	})
	c.grant(name, clientv3.PermissionType(clientv3.PermRead), prefixes...)
}

const readWrite = clientv3.PermissionType(clientv3.PermReadWrite)

func (c *cluster) grant(role string, permission clientv3.PermissionType, prefixes ...string) {
	for _, prefix := range prefixes {
		c.do("grant "+prefix, func(ctx context.Context, admin *clientv3.Client) error {
			_, err := admin.RoleGrantPermission(ctx, role, prefix, clientv3.GetPrefixRangeEnd(prefix), permission)
			return err
		})
	}
}

// servicePrefixes returns the key prefixes that an agent must be allowed to write in order to
// register a service.
func servicePrefixes(service string) []string {
	return []string{"/muster/v1/inst/default/" + service + "/", "/muster/v1/health/default/" + service + "/"}
}

// addUsers creates the users of the readers and the agents, with the narrowest documented roles.
func (c *cluster) addUsers() {
	c.addUser("reader", password, "/muster/v1/", "/muster/far/", "config/")
	c.grant("reader", readWrite, "job-")
	if c.managed {
		c.addRole(agentRole, "config/")
	}
	for _, h := range c.w.hosts {
		c.admit(h)
	}
}

// admit creates the user of a host's agent, or a token for it.
func (c *cluster) admit(h *host) {
	if c.managed {
		// The service "batch" is for the event many-instances.
		c.createToken(h.tokenFile(), "--for=agent", "--name="+h.name, "--role="+agentRole, "--services=batch,"+strings.Join(h.services, ","))
		return
	}
	c.addRole(h.name, "/muster/", "/skydns/", "config/")
	for _, service := range h.services {
		c.grant(h.name, readWrite, servicePrefixes(service)...)
	}
	for _, key := range []string{"/muster/hosts/" + h.name, "/muster/v1/node/" + h.name} {
		c.do("grant "+key, func(ctx context.Context, admin *clientv3.Client) error {
			_, err := admin.RoleGrantPermission(ctx, h.name, key, "", readWrite)
			return err
		})
	}
	// The user comes last, because a running agent whose host record is refused waits ten minutes.
	c.addUser(h.name, h.password)
}

// admitLink names the cluster, and creates the user of the link to another data centre, or a token
// for it.
func (c *cluster) admitLink(other string, rights ...string) {
	if c.managed {
		c.createToken(c.linkTokenFile(), append([]string{"--for=link", "--dc=" + other, "--own-dc=" + c.name}, rights...)...)
		return
	}
	c.ctl("dc", "name", c.name)
	c.ctl(append([]string{"dc", "admit", other}, rights...)...)
}

// provisionLocal performs an operator's initial setup of the local cluster.
func (w *world) provisionLocal() {
	w.local.addUsers()
	w.local.put(localKey, w.keys[localKey])
	w.register(w.anchor)
	w.local.admitLink("eu", "--writer", "--keys=/eu/config/")
	w.local.ctl("service", "set", "api", "--failover=eu")
}

func (w *world) provisionRemote() {
	w.remote.admitLink("us", "--keys=/config/")
	w.remote.put(remoteKey, w.keys[remoteKey])
	for _, i := range w.instancesIn(w.remote) {
		w.register(i)
	}
}

// backUp saves a snapshot. The returned function restores the cluster from that snapshot and
// reverts the expected state to match. It may be called more than once.
func (c *cluster) backUp() (restore func()) {
	w := c.w
	file := fmt.Sprintf("%s-%d.db", c.name, time.Now().UnixNano())
	w.logf("back up %s", c.name)
	revision := c.revision()
	// Let all members catch up, because a snapshot holds the state of only one member.
	for _, m := range c.members {
		w.retry(m.name+" catches up", func() error {
			ctx, cancel := context.WithTimeout(w.ctx, requestTime)
			defer cancel()
			_, err := m.admin.Get(ctx, "absent", clientv3.WithRev(revision))
			return err
		})
	}
	c.ctl("snapshot", "save", file)
	revert := w.saveTruth(c)
	return func() {
		w.logf("restore %s", c.name)
		c.destroy()
		for _, m := range c.members {
			_, err := w.command(append([]string{"ctl", "snapshot", "restore", file}, c.identity(m)...)...)
			w.must(err)
			if c.managed {
				c.importKeys(m)
			}
		}
		c.start()
		revert()
	}
}
