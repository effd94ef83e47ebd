package cluster

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/sdk"
)

// Paths on the hosts of a [Production].
const (
	// DataDir is each member's data directory.
	DataDir = "/var/lib/muster/data"
	// ArchiveDir is the backup archive, which all hosts can read.
	ArchiveDir = "/mnt/prod"
	// SafeDir holds what an operator keeps for a rebuild: the archive's key backup.key, the exported
	// CA keys ca.age, and their passphrase. All hosts can read it.
	SafeDir = "/mnt/safe"
)

// testAddr is the address of the test's own process on the hosts' network.
const testAddr = "10.0.0.100"

// A Production is a private copy of a cluster that was set up as in the production guide, under
// systemd, and has been used since. The method [Production.use] is its whole past. Its hosts are:
//
//	m1, m2, m3  10.0.0.1 to 3  members; m1 was started with --init, and has the admin profile
//	h1          10.0.0.11      an enrolled agent in the group fleet, with the service web
//	h2          10.0.0.12      another, without services
//	b1          10.0.0.21      the backup runner
//	laptop      10.0.0.50      the profile of the administrator anne
//
// The methods of a Production and its hosts fail the test, so only the test's goroutine may call
// them. [Host.Try] is an exception.
type Production struct {
	t           *testing.T
	dir, binary string
	env         string // variables for all programs on the hosts, as words of a shell command
	hosts       map[string]*Host
}

// WithProduction calls test with a running copy of the production fixture.
//
// The addresses of a cluster are part of its data and certificates, so each copy needs its own
// network. WithProduction therefore runs the calling test again in a new process with a network
// namespace, and calls test only there. That process can connect to the hosts, and has its own
// loopback interface. Call WithProduction once in a test or subtest, and do all work inside test.
func WithProduction(t *testing.T, test func(*Production)) {
	t.Helper()
	WithProductionOf(t, "", test)
}

// WithProductionOf is like WithProduction, but the cluster has been built by another binary, which
// is installed on all its hosts.
func WithProductionOf(t *testing.T, binary string, test func(*Production)) {
	t.Helper()
	WithNetwork(t, binary, func(p *Production) {
		prereq.Programs(t, "age-keygen")
		// Shorter elections are the only change to the defaults.
		p.env = "MUSTER_HEARTBEAT_INTERVAL=50 MUSTER_ELECTION_TIMEOUT=500"
		p.load()
		p.start()
		test(p)
	})
}

// WithNetwork is like WithProductionOf, but the network is empty. The test adds hosts with
// [Production.AddHost], and their programs run with the default settings.
func WithNetwork(t *testing.T, binary string, test func(*Production)) {
	t.Helper()
	built, err := Build(t.TempDir())
	check(t, err)
	if !inSandbox(t) {
		runInSandbox(t, built)
		return
	}
	if binary == "" {
		binary = built
	}
	p := &Production{t: t, dir: t.TempDir(), binary: binary, hosts: map[string]*Host{}}
	check(t, os.Mkdir(filepath.Join(p.dir, "mnt"), 0o700))
	p.addNetwork()
	test(p)
}

// Create builds and starts the production fixture on the empty network of [WithNetwork]. It uses no
// cached copy, so it suits tests of what a cluster records about the machines that create it.
//
// The function prefix is called once for each member. It returns a command that executes its
// arguments, for example in a control group, through which that member is always started.
func (p *Production) Create(prefix func(member string) []string) {
	p.t.Helper()
	prereq.Programs(p.t, "age-keygen")

	p.addHosts()
	for _, m := range p.Members() {
		m.prefix = prefix(m.Name)
	}

	p.use()
	p.start()
}

// addNetwork creates the hosts' network, and serves the health check of the service web on it.
func (p *Production) addNetwork() {
	mustRun(p.t, "sh", "-ec", "ip link set lo up; ip link add br0 up address 02:00:0a:00:00:64 type bridge; ip address add "+testAddr+"/16 dev br0")
	l, err := net.Listen("tcp", testAddr+":8080")
	check(p.t, err)
	web := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), ReadHeaderTimeout: time.Minute}
	go func() { _ = web.Serve(l) }() // Serve returns only when it is closed
	p.t.Cleanup(func() { _ = web.Close() })
}

func (p *Production) addHosts() {
	for name, n := range map[string]int{"m1": 1, "m2": 2, "m3": 3, "h1": 11, "h2": 12, "b1": 21, "laptop": 50} {
		p.AddHost(name, fmt.Sprint("10.0.0.", n))
	}
}

// start starts the stopped cluster. Logins expire within minutes, so it repeats them.
func (p *Production) start() {
	for _, group := range [][]*Host{p.Members(), {p.Host("h1"), p.Host("h2"), p.Host("b1")}} {
		for _, h := range group {
			h.Launch()
		}
		for _, h := range group {
			h.Start()
		}
	}
	p.logIn()
	p.awaitLookup(p.Host("h1").Addr)
}

// Host returns the host with the given name.
func (p *Production) Host(name string) *Host {
	p.t.Helper()
	h := p.hosts[name]
	if h == nil {
		p.t.Fatalf("the cluster has no host %q", name)
	}
	return h
}

// Members returns m1, m2 and m3.
func (p *Production) Members() []*Host { return []*Host{p.Host("m1"), p.Host("m2"), p.Host("m3")} }

// Ctl runs `muster ctl` on the laptop, requires success, and returns the standard output without
// the space around it.
func (p *Production) Ctl(args ...string) string {
	p.t.Helper()
	var code strings.Builder
	code.WriteString("muster ctl")
	for _, arg := range args {
		code.WriteString(" " + quote(arg))
	}
	return strings.TrimSpace(p.Host("laptop").Run(code.String()))
}

// Config returns the settings with which the test's process connects to m1, m2 and m3 as the
// administrator.
func (p *Production) Config() sdk.Config {
	p.t.Helper()
	dir := p.Host("laptop").Path("home/.config/muster/profiles/default")
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "client.crt"), filepath.Join(dir, "client.key"))
	check(p.t, err)
	cas, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	check(p.t, err)
	cfg := sdk.Config{TLS: &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool()}}
	cfg.TLS.RootCAs.AppendCertsFromPEM(cas)
	for _, m := range p.Members() {
		cfg.Endpoints = append(cfg.Endpoints, m.URL())
	}
	return cfg
}

// URL returns the client URL of a member.
func (h *Host) URL() string { return "https://" + h.Addr + ":2379" }

// AwaitService waits until h2 resolves the service of h1. An agent can answer from its cache, so
// h1 first goes in and out of maintenance, which h2 can learn only through the cluster.
func (p *Production) AwaitService() {
	p.t.Helper()
	h1 := p.Host("h1")
	h1.Await("muster agent maintenance on --data-dir /var/lib/muster-agent")
	p.awaitLookup("")
	h1.Await("muster agent maintenance off --data-dir /var/lib/muster-agent")
	p.awaitLookup(h1.Addr)
}

func (p *Production) awaitLookup(want string) {
	p.t.Helper()
	p.Host("h2").Await(`got=$(dig @127.0.0.1 -p 8600 +short web.svc.muster.internal); echo "$got"; [ "$got" = ` + quote(want) + " ]")
}

// AwaitBackup waits until the archive has all earlier writes. It writes a key under /archived/.
func (p *Production) AwaitBackup() {
	p.t.Helper()
	key := fmt.Sprint("/archived/", time.Now().UnixNano())
	p.Ctl("put", key, "yes")
	p.Host("b1").Await(fmt.Sprintf("muster backup log --from %s --identity %s/backup.key --prefix %s | grep put", ArchiveDir, SafeDir, key))
}
