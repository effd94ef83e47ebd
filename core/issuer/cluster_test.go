package issuer

import (
	"context"
	"crypto"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/poll"
	"github.com/musterhq/muster/internal/testutil/slot"
)

const patience = time.Minute

func TestMain(m *testing.M) {
	slot.LiftLimit()
	m.Run()
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func soon(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// eventually calls f until it succeeds.
func eventually(t *testing.T, f func() error) {
	t.Helper()
	must.Do(t, poll.Every(patience, 10*time.Millisecond, f))
}

// A cluster is a set of real nodes with issuers. Their peer URLs have the form https://NAME:1, and
// their peer connections use the keyring's files unless manual is set.
type cluster struct {
	t       *testing.T
	members []*member
	peers   sync.Map    // from a member's name to its current peer address
	manual  *pki.Config // the peer TLS files of all members

	requestTimeout time.Duration // if zero, the default applies
}

type member struct {
	*Issuer
	c       *cluster
	name    string
	dataDir string
	tune    func(*Config)
	idle    bool         // do not call Run
	ahead   atomic.Int64 // nanoseconds that are added to the node's clock

	address string // of the exchange
	service *grpc.ServiceDesc
	server  any // implements the service
	output  logBuffer
	stop    func()
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// newCluster starts n members that share a new keyring, and enables authentication.
func newCluster(t *testing.T, n int) *cluster {
	t.Helper()
	return (&cluster{t: t}).create(n)
}

func (c *cluster) create(n int) *cluster {
	t := c.t
	t.Helper()
	keys := must.Get(keyring.Create(t.TempDir())).Export()
	for range n {
		must.Get(keyring.Install(c.add().keyDir(), keys))
	}
	c.start()
	c.enableAuth()
	c.settle()
	return c
}

// newManualCluster starts n members that have no keyring, and whose peer certificate is from ca.
func newManualCluster(t *testing.T, n int, ca *pki.Authority) *cluster {
	t.Helper()
	c := &cluster{t: t, manual: manualFiles(t, ca)}
	for range n {
		c.add()
	}
	c.start()
	return c
}

func manualFiles(t *testing.T, ca *pki.Authority) *pki.Config {
	t.Helper()
	dir := t.TempDir()
	files := &pki.Config{Cert: dir + "/peer.crt", Key: dir + "/peer.key", CA: dir + "/ca.crt"}
	check(t, ca.Save(files.CA, dir+"/ca.key"))
	check(t, must.Get(ca.Issue(pki.Request{
		CommonName: "peer", Hosts: []string{"127.0.0.1"}, Valid: time.Hour,
	})).Save(files.Cert, files.Key))
	return files
}

func (c *cluster) add() *member {
	m := &member{c: c, name: fmt.Sprintf("m%d", len(c.members)+1), dataDir: c.t.TempDir()}
	c.members = append(c.members, m)
	return m
}

func (c *cluster) start() {
	for _, m := range c.members {
		m.start(false)
	}
	for _, m := range c.members {
		check(c.t, m.node.WaitReady(soon(c.t)))
	}
	// This is the leader's last entry of its own, so later entries are the test's.
	eventually(c.t, func() error {
		if c.members[0].node.View().ClusterVersion == "" {
			return errors.New("the cluster has no version")
		}
		return nil
	})
}

func (c *cluster) enableAuth() {
	c.t.Helper()
	for _, r := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "root", Options: &authpb.UserAddOptions{NoPassword: true}}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}},
		{AuthEnable: &pb.AuthEnableRequest{}},
	} {
		_, err := c.members[0].node.Propose(soon(c.t), machine.AuthChange, must.Get(proto.Marshal(r)), "", 0)
		check(c.t, err)
	}
	for _, m := range c.members { // a connection reads its member's view
		check(c.t, m.node.ReadBarrier(soon(c.t)))
	}
}

func (c *cluster) initial() map[string][]string {
	initial := map[string][]string{}
	for _, m := range c.members {
		initial[m.name] = m.peerURLs()
	}
	return initial
}

// settle waits until no member lags, and returns the status.
func (c *cluster) settle() (s enroll.Status) {
	c.t.Helper()
	eventually(c.t, func() (err error) {
		if s, err = try(c.members[0], enrolladmin.TrustStatus, enroll.Empty{}); err == nil && len(s.Lagging) > 0 && s.Lagging[0].Member {
			err = fmt.Errorf("members lag: %+v", s.Lagging)
		}
		return err
	})
	return s
}

// advance asks m to advance a rotation while all members run. A member that is too slow to answer
// holds the rotation up, so advance then asks again, as 'muster ctl pki rotate' does.
func (m *member) advance(r enroll.AdvanceRequest) (enroll.Status, error) {
	slow := func(l enroll.Laggard) bool { return strings.HasPrefix(l.Reason, "does not answer") }
	for ctx := soon(m.c.t); ; {
		if s, err := try(m, enrolladmin.TrustAdvance, r); err != nil || ctx.Err() != nil || !slices.ContainsFunc(s.Lagging, slow) {
			return s, err
		}
	}
}

// advanceTo advances a rotation until it reaches the phase, and skips the hosts that lag.
func (c *cluster) advanceTo(phase enroll.Phase) enroll.Status {
	c.t.Helper()
	for s := c.settle(); ; {
		before := s.Trust.Phase
		admin(c.members[0], enrolladmin.TrustAdvance, enroll.AdvanceRequest{Generation: s.Trust.Generation, SkipLagging: true})
		if s = c.settle(); s.Trust.Phase == phase && before != phase {
			return s
		}
	}
}

// remove stops a member and removes it from the cluster.
func (c *cluster) remove(m *member) {
	c.t.Helper()
	m.stop()
	eventually(c.t, func() error {
		if _, err := c.members[0].node.RemoveMember(soon(c.t), m.node.ID()); err != nil && inCluster(c.members[0].node.View(), m.name) {
			return err
		}
		return nil
	})
	var rest []*member
	for _, other := range c.members {
		if other != m {
			rest = append(rest, other)
		}
	}
	c.members = rest
}

func (m *member) keyDir() string     { return keyring.Dir(m.dataDir) }
func (m *member) peerURLs() []string { return []string{"https://" + m.name + ":1"} }

func (m *member) start(join bool) {
	t := m.c.t
	t.Helper()
	hosts := []string{"127.0.0.1"}
	files := m.c.manual
	if files == nil {
		check(t, must.Get(keyring.Open(m.keyDir())).IssueMember(m.name, hosts))
		_, managed := keyring.MemberFiles(m.keyDir())
		files = &managed
	}
	id := must.Get(pki.Open(*files))
	peers, clients := must.Get(net.Listen("tcp", "127.0.0.1:0")), must.Get(net.Listen("tcp", "127.0.0.1:0"))
	m.c.peers.Store(m.peerURLs()[0], peers.Addr().String())
	m.address = clients.Addr().String()
	dial := func(ctx context.Context, url string) (net.Conn, error) {
		address, ok := m.c.peers.Load(url)
		if !ok {
			return nil, errors.New("the member is down")
		}
		return transport.DialTLS(id.Client)(ctx, "https://"+address.(string))
	}
	var answering atomic.Pointer[Issuer]
	n, err := node.Open(soon(t), node.Config{
		Name: m.name, Dir: m.dataDir, InitialCluster: m.c.initial(), Join: join, NoSync: true, SegmentBytes: 1 << 20,
		PeerListeners: []net.Listener{tls.NewListener(peers, id.Server())}, Dial: dial, ClientURLs: []string{"https://" + m.address},
		Tick: 20 * time.Millisecond, ElectionTicks: 50, HealthInterval: time.Millisecond, Logger: slog.New(slog.DiscardHandler),
		Wall: func() time.Time { return time.Now().Add(time.Duration(m.ahead.Load())) },
		// A test's clients share the member's scheduler, so their number must not decide a timeout.
		RequestTimeout: m.c.requestTimeout,
		Answer: func(q []byte) (reply []byte) {
			if i := answering.Load(); i != nil {
				reply, _ = i.Answer(q)
			}
			return reply
		},
	})
	check(t, err)
	cfg := Config{
		Dir: m.keyDir(), Name: m.name, Hosts: hosts, PeersAuthenticated: true, Node: n,
		Logger: slog.New(slog.NewTextHandler(&m.output, nil)), Registerer: prometheus.NewRegistry(),
	}
	if m.tune != nil {
		m.tune(&cfg)
	}
	i := must.Get(New(cfg))
	answering.Store(i)
	m.Issuer = i
	i.Register(m)

	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	if !m.idle {
		wg.Go(func() { i.Run(ctx) })
	}
	wg.Go(func() {
		for conn, err := clients.Accept(); err == nil; conn, err = clients.Accept() {
			wg.Go(func() { i.Serve(ctx, tls.Server(conn, i.TLSConfig())) })
		}
	})
	m.stop = sync.OnceFunc(func() {
		cancel()
		clients.Close()
		wg.Wait()
		closing, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
		defer cancel()
		_ = n.Close(closing) // handing over the leadership may fail
		<-n.Done()
		m.c.peers.Delete(m.peerURLs()[0])
	})
	t.Cleanup(m.stop)
}

func (m *member) restart() {
	m.stop()
	m.start(false)
}

func (m *member) RegisterService(desc *grpc.ServiceDesc, server any) {
	m.service, m.server = desc, server
}

// A connection calls a member's service as root, if authentication is enabled.
type connection struct {
	grpc.ClientConnInterface
	m      *member
	secure bool
}

func (c connection) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	if state := c.m.node.View().Auth; state.Enabled {
		ctx = access.With(ctx, access.Caller{User: "root", Revision: state.Revision})
	}
	ctx = peer.NewContext(ctx, &peer.Peer{
		Addr: access.Addr{Addr: &net.TCPAddr{}, Conn: &access.Conn{Secure: c.secure}},
	})
	for _, desc := range c.m.service.Methods {
		if method == "/"+c.m.service.ServiceName+"/"+desc.MethodName {
			decode := func(into any) error { proto.Merge(into.(proto.Message), in.(proto.Message)); return nil }
			reply, err := desc.Handler(c.m.server, ctx, decode, func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
				return h(ctx, req)
			})
			if err == nil {
				proto.Merge(out.(proto.Message), reply.(proto.Message))
			}
			return err
		}
	}
	return fmt.Errorf("%s is not registered", method)
}

func try[Req, Resp any](m *member, method enrolladmin.Method[Req, Resp], req Req) (Resp, error) {
	return enrolladmin.Call(soon(m.c.t), connection{m: m, secure: true}, method, req)
}

func admin[Req, Resp any](m *member, method enrolladmin.Method[Req, Resp], req Req) Resp {
	m.c.t.Helper()
	resp, err := try(m, method, req)
	check(m.c.t, err)
	return resp
}

func (m *member) token(kind enroll.Kind, name string, uses int) enroll.Token {
	m.c.t.Helper()
	return must.Get(enroll.ParseToken(admin(m, enrolladmin.TokenCreate, enroll.TokenRequest{
		Kind: kind, Name: name, Uses: uses, TTL: time.Hour,
	}).Token))
}

// A host is an enrolled agent.
type host struct {
	exchange.Machine
	t *testing.T
}

func (m *member) enrollHost(name string) *host {
	t := m.c.t
	t.Helper()
	h := &host{
		exchange.Machine{Kind: enroll.Agent, Name: name, Key: must.Get(newKey()), Addresses: []string{m.address}}, t,
	}
	r, err := exchange.Enroll(soon(t), m.token(enroll.Agent, "", 1), h.Key, name, nil)
	check(t, err)
	h.store(r)
	return h
}

// store trusts the CAs of a response, and reports that.
func (h *host) store(r exchange.Result) {
	h.t.Helper()
	issued, err := exchange.Check(&r.Response, h.Kind, h.Key.Public())
	check(h.t, err)
	h.Pins, h.Generation = nil, r.Generation
	for _, ca := range issued.CAs {
		h.Pins = append(h.Pins, enroll.KeyOf(ca))
	}
	eventually(h.t, func() error {
		return h.Report(soon(h.t), enroll.Stored{Generation: r.Generation, NotAfter: issued.Certificate.NotAfter.UnixNano()})
	})
}

func (h *host) renew() {
	h.t.Helper()
	r, err := h.Renew(soon(h.t))
	check(h.t, err)
	h.store(r)
}

// enrollMember enrolls m with a token, and stores its keyring.
func (m *member) enrollMember(token enroll.Token) (key crypto.Signer) {
	t := m.c.t
	t.Helper()
	key = must.Get(keyring.MemberKey(m.keyDir()))
	r, err := exchange.Enroll(soon(t), token, key, m.name, nil)
	check(t, err)
	must.Get(keyring.Install(m.keyDir(), enroll.Keyring{Trust: r.Member.Trust, Keys: r.Member.Keys}))
	return key
}

// join adds m to the cluster and starts it.
func (m *member) join() {
	t := m.c.t
	t.Helper()
	eventually(t, func() error {
		_, _, err := m.c.members[0].node.AddMember(soon(t), m.peerURLs(), false)
		return err
	})
	m.start(true)
	check(t, m.node.WaitReady(soon(t)))
}

func refusalCode(err error) enroll.Code {
	if r, ok := errors.AsType[*enroll.Refusal](err); ok {
		return r.Code
	}
	return enroll.Code(fmt.Sprintf("no refusal: %v", err))
}

// lagging returns the reason why user lags in s, or "".
func lagging(s enroll.Status, user string) string {
	for _, l := range s.Lagging {
		if l.User == user {
			return l.Reason
		}
	}
	return ""
}
