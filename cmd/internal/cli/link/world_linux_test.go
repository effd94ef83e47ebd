package link

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

// A world is the test's simulated environment. It has two networks: 10.9.0.0/24 is the WAN, and
// 10.8.0.0/24 lets the test reach each cluster even when the WAN is cut.
type world struct {
	*testing.T
	dir, muster string
	sites       int
}

// enter runs the test again in a sandbox. In that inner run, it returns the world. In the original,
// outer run, it returns nil.
func enter(t *testing.T) *world {
	if !cluster.Sandbox(t, "-test.v") {
		return nil
	}
	return newWorld(t)
}

// newWorld creates a world that lasts until t ends. It must be called in a sandbox.
func newWorld(t *testing.T) *world {
	w := &world{T: t, dir: t.TempDir()}
	var err error
	w.muster, err = cluster.Build(w.dir)
	w.ok(nil, err)
	w.sh(`ip link set lo up
		for n in 8 9; do ip link add br$n type bridge; ip addr add 10.$n.0.100/24 dev br$n; ip link set br$n up; done`)
	t.Cleanup(func() { w.sh("ip link del br8; ip link del br9") })
	return w
}

func (w *world) ok(_ any, err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// sh runs a shell script, with the muster binary under test first in its PATH.
func (w *world) sh(format string, args ...any) string {
	w.Helper()
	cmd := exec.Command("bash", "-ec", fmt.Sprintf(format, args...))
	cmd.Dir, cmd.Env = w.dir, []string{"PATH=" + filepath.Dir(w.muster) + ":" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if err != nil {
		w.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

func (w *world) eventually(what string, is func() bool) time.Duration {
	w.Helper()
	begun := time.Now()
	cluster.Eventually(w, 90*time.Second, 50*time.Millisecond, what, is)
	return time.Since(begun)
}

// A site is a single-member cluster in a network namespace. Its WAN port uses TLS.
type site struct {
	*world
	name, near, wan string
	member          *cluster.Daemon
	client          *sdk.Client
}

func (w *world) site(name string) *site {
	w.sites++
	s := &site{world: w, name: name, near: fmt.Sprint("10.8.0.", w.sites), wan: fmt.Sprint("10.9.0.", w.sites)}
	w.sh(`d=%s i=%d; ip netns add $d; ip -n $d link set lo up
		for n in 8 9; do
			ip link add $d$n type veth peer name eth$n netns $d; ip link set $d$n master br$n up
			ip -n $d addr add 10.$n.0.$i/24 dev eth$n; ip -n $d link set eth$n up
		done
		test -d pki || muster pki init; muster pki issue member $d 10.9.0.$i 10.8.0.100`, name, w.sites)
	w.Cleanup(func() { w.sh("ip link del %s8; ip link del %[1]s9; ip netns del %[1]s", name) })
	var err error
	s.client, err = sdk.Open(w.Context(), sdk.Config{Endpoints: []string{s.near + ":2379"}, AnyCluster: true})
	w.ok(nil, err)
	w.Cleanup(func() { s.client.Close() })
	s.serve()
	return s
}

// start runs the muster binary in the site's network namespace.
func (s *site) start(args string) *cluster.Daemon {
	d := cluster.NewDaemon(s.name + ": " + args)
	d.WorkDir = s.dir
	d.Attach(s)
	s.ok(nil, d.Exec(append([]string{"ip", "netns", "exec", s.name, s.muster}, strings.Fields(args)...)...))
	return d
}

func (s *site) serve() {
	s.member = s.start(fmt.Sprintf(`server --allow-insecure --data-dir %s --cert-file pki/%[1]s/server.crt --key-file pki/%[1]s/server.key
		--dns-listen %[2]s:8600 --listen-client-urls http://127.0.0.1:2379,http://%[2]s:2379,https://%[3]s:2379`, s.name, s.near, s.wan))
	s.member.Await(s, time.Minute, cluster.ReadyLine)
}

func (s *site) ctl(args string) string {
	s.Helper()
	return s.sh("muster ctl --endpoints %s:2379 %s", s.near, args)
}

// dig returns the response to an address query as text, or the error.
func (s *site) dig(name string) string {
	r, err := dns.Exchange(new(dns.Msg).SetQuestion(name+".muster.internal.", dns.TypeA).SetEdns0(1232, false), s.near+":8600")
	return fmt.Sprint(r, err)
}

// registration returns the operations that write an instance and its health, as a registrar does.
func registration(svc string, n int, addr string) []sdk.Op {
	in := registry.Instance{
		Svc: svc, ID: fmt.Sprint(svc, "-", n), Node: fmt.Sprint("host-", n/20), Tags: []string{"v2"}, Owner: fmt.Sprint("host-", n/20), Epoch: 1,
		StartUnixMS: time.Now().UnixMilli(), Endpoints: []registry.Endpoint{{Name: "http", Addr: addr, Port: 8080}},
	}
	in.Normalize()
	health := registry.Health{
		Status: registry.StatusPassing, SinceUnixMS: in.StartUnixMS,
		Checks: map[string]registry.Status{"http": registry.StatusPassing},
	}
	return []sdk.Op{sdk.OpPut(in.Ref().InstanceKey(), in.Encode()), sdk.OpPut(in.Ref().HealthKey(), health.Encode())}
}

func (s *site) write(ops []sdk.Op) {
	s.Helper()
	s.ok(s.client.Txn(s.Context(), sdk.Txn{Then: ops}))
}

func p99(times []time.Duration) time.Duration {
	slices.Sort(times)
	return times[len(times)*99/100]
}
