package ecosystem

import (
	"context"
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
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// startTimeout is how long a program may take to start.
const startTimeout = 20 * time.Second

// A resolver is a DNS server that forwards muster.internal to a member, configured with a snippet
// from docs/guides/dns.md.
type resolver struct {
	name    string
	program string
	member  string // the member's address as it appears in the snippet
	// start writes the configuration files to dir and returns the command that runs the resolver on
	// port.
	start func(t *testing.T, dir, port, snippet string) []string
}

var unbound = resolver{
	"Unbound", "unbound", "127.0.0.1@8600",
	func(t *testing.T, dir, port, snippet string) []string {
		conf := write(t, dir, "unbound.conf", fmt.Sprintf("server:\n  interface: 127.0.0.1\n  port: %s\n  directory: %q\n  chroot: \"\"\n  username: \"\"\n  pidfile: \"\"\n"+
			"  use-syslog: no\n  do-ip6: no\n%s", port, dir, snippet))
		return []string{"-d", "-c", conf}
	},
}

var bind = resolver{
	"BIND", "named", "127.0.0.1 port 8600",
	func(t *testing.T, dir, port, snippet string) []string {
		own := fmt.Sprintf("options {\n  directory %q; pid-file none; session-keyfile none; listen-on port %s { 127.0.0.1; }; listen-on-v6 { none; };\n", dir, port)
		conf := write(t, dir, "named.conf", "controls { };\n"+strings.Replace(snippet, "options {\n", own, 1))
		return []string{"-g", "-4", "-c", conf}
	},
}

var dnsmasq = resolver{
	"dnsmasq", "dnsmasq", "127.0.0.1#8600",
	func(t *testing.T, dir, port, snippet string) []string {
		conf := write(t, dir, "dnsmasq.conf", fmt.Sprintf("port=%s\nlisten-address=127.0.0.1\nbind-interfaces\nno-resolv\nno-hosts\npid-file=\n%s", port, snippet))
		return []string{"--keep-in-foreground", "--log-facility=-", "--user=", "--conf-file=" + conf}
	},
}

// coreDNS is built by make ecosystem, because Debian has no package for it.
var coreDNS = resolver{
	"CoreDNS", "../../../bin/bench-coredns", "127.0.0.1:8600",
	func(t *testing.T, dir, port, snippet string) []string {
		conf := write(t, dir, "Corefile", strings.Replace(snippet, " {\n", ":"+port+" {\n  bind 127.0.0.1\n", 1))
		return []string{"-conf", conf}
	},
}

func write(t *testing.T, dir, name, text string) string {
	t.Helper()
	path := filepath.Join(dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// snippet returns the first code block under a heading of docs/guides/dns.md, with the member's
// address substituted.
func snippet(t *testing.T, heading, written, member string) string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/guides/dns.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n### "+heading+"\n")
	_, block, _ := strings.Cut(section, "\n```\n")
	block, _, found := strings.Cut(block, "```\n")
	if !found || !strings.Contains(block, written) {
		t.Fatalf("docs/guides/dns.md has no block with %s under %s", written, heading)
	}
	return strings.ReplaceAll(block, written, strings.ReplaceAll(written, "8600", member))
}

// run starts the resolver in front of a member's DNS port and returns the resolver's address. The
// edit function may change the configuration snippet first.
func (r resolver) run(t *testing.T, member string, edit func(string) string) string {
	t.Helper()
	path := prereq.Program(t, r.program)
	path, err := filepath.Abs(path)
	if err != nil {
		t.Fatal(err)
	}
	port := freePort(t)
	text := snippet(t, r.name, r.member, member)
	if edit != nil {
		text = edit(text)
	}
	dir := t.TempDir()
	out := program.NewOutput()
	p, err := program.Start(out, dir, nil, path, r.start(t, dir, port, text)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("output of %s:\n%s", r.name, program.Tail(out.String()))
		}
	})
	addr := "127.0.0.1:" + port
	waitUntil(t, startTimeout, r.name+" listens", func() bool {
		if p.Ended() {
			t.Fatalf("%s has ended", r.name)
		}
		return answers(t, "tcp", addr) && answers(t, "udp", addr) // they open one after the other
	})
	return addr
}

// answers reports whether a resolver replies to a query that it neither forwards nor caches.
func answers(t *testing.T, network, addr string) bool {
	query := new(dns.Msg).SetQuestion("version.bind.", dns.TypeTXT)
	query.Question[0].Qclass = dns.ClassCHAOS
	_, _, err := (&dns.Client{Net: network}).ExchangeContext(t.Context(), query, addr)
	return err == nil
}

func waitUntil(t *testing.T, limit time.Duration, what string, cond func() bool) {
	t.Helper()
	cluster.Eventually(t, limit, 20*time.Millisecond, what, cond)
}

// freePort reserves a free port on the loopback address and returns it.
func freePort(t *testing.T) string {
	t.Helper()
	return strings.TrimPrefix(cluster.FreeAddr(t), cluster.Loopback+":")
}

// startRegistry starts a member with the service web. It returns a function that registers
// instances, and the DNS port.
func startRegistry(t *testing.T, flags ...string) (register func(svc, id, ip string), port string) {
	t.Helper()
	port = freePort(t)
	members := mustertest.Start(t, 1, append(flags, "--dns-listen", "127.0.0.1:"+port)...)
	r := registry.New(registry.Config{Store: members.Client()})
	register = func(svc, id, ip string) {
		t.Helper()
		in := registry.Instance{
			NS: registry.DefaultNamespace, Svc: svc, ID: id,
			Endpoints: []registry.Endpoint{{Name: "http", Addr: ip, Port: 80}},
		}
		if err := r.Register(t.Context(), 0, registry.Registration{Instance: in}); err != nil {
			t.Fatal(err)
		}
	}
	register("web", "web-1", "10.0.0.1")
	register("web", "web-2", "10.0.0.2")
	return register, port
}

// lookup queries a resolver as a stub resolver would.
func lookup(t *testing.T, resolver, name string, qtype uint16) *dns.Msg {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	client := dns.Client{Timeout: startTimeout}
	m, _, err := client.ExchangeContext(ctx, new(dns.Msg).SetQuestion(name, qtype), resolver)
	if err != nil {
		t.Fatalf("%s %s: %v", name, dns.TypeToString[qtype], err)
	}
	return m
}

func addresses(m *dns.Msg) []string {
	var out []string
	for _, rr := range m.Answer {
		if a, ok := rr.(*dns.A); ok {
			out = append(out, a.A.String())
		}
	}
	slices.Sort(out)
	return out
}

// checkLookups checks the common query types through a resolver.
func checkLookups(t *testing.T, resolver string) {
	t.Helper()
	const web = "web.svc.muster.internal."
	if got := addresses(lookup(t, resolver, web, dns.TypeA)); !slices.Equal(got, []string{"10.0.0.1", "10.0.0.2"}) {
		t.Errorf("the addresses of web are %v", got)
	}
	if m := lookup(t, resolver, "_http._tcp."+web, dns.TypeSRV); len(m.Answer) != 2 {
		t.Errorf("web's ports: %v", m)
	}
	// musl needs an empty NOERROR answer. BIND rejects such an answer if its SOA record belongs to
	// a parent of the queried zone (consul#3439).
	if m := lookup(t, resolver, web, dns.TypeAAAA); m.Rcode != dns.RcodeSuccess || len(m.Answer) != 0 {
		t.Errorf("AAAA query for web, which has no IPv6 address: %v", m)
	}
	if m := lookup(t, resolver, "nope.svc.muster.internal.", dns.TypeA); m.Rcode != dns.RcodeNameError {
		t.Errorf("query for an unknown service: %v", m)
	}
}

func TestUnboundForwardsToMember(t *testing.T) {
	slot.Parallel(t)
	_, port := startRegistry(t)
	checkLookups(t, unbound.run(t, port, nil))
}

func TestBINDForwardsToMember(t *testing.T) {
	slot.Parallel(t)
	_, port := startRegistry(t)
	checkLookups(t, bind.run(t, port, nil))
}

func TestDnsmasqForwardsToMember(t *testing.T) {
	slot.Parallel(t)
	_, port := startRegistry(t)
	checkLookups(t, dnsmasq.run(t, port, nil))
}

func TestMemberForwardsOtherNamesToDnsmasq(t *testing.T) {
	slot.Parallel(t)
	other := dnsmasq.run(t, "8600", func(string) string { return "address=/printer.example/10.9.9.9\n" })
	_, port := startRegistry(t, "--dns-forward", other)
	m := lookup(t, "127.0.0.1:"+port, "printer.example.", dns.TypeA)
	if got := addresses(m); !slices.Equal(got, []string{"10.9.9.9"}) || !m.RecursionAvailable {
		t.Errorf("a member answered %v", m)
	}
}

func TestCoreDNSForwardsToMember(t *testing.T) {
	requireAll(t)
	_, port := startRegistry(t)
	checkLookups(t, coreDNS.run(t, port, nil))
}

// A sidecar's drain and its return rely on a TTL of one second.
func TestTheGuidesResolversKeepAShortTTL(t *testing.T) {
	slot.Parallel(t)
	port := freePort(t)
	members := mustertest.Start(t, 1, "--dns-listen", "127.0.0.1:"+port)
	in := registry.Instance{NS: registry.DefaultNamespace, Svc: "web", ID: "a", DNSTTLHint: 1}
	in.Endpoints = []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}}
	if _, err := members.Client().Put(t.Context(), in.Ref().InstanceKey(), in.Encode()); err != nil {
		t.Fatal(err)
	}
	waitUntil(t, startTimeout, "the member lists web", func() bool {
		return len(lookup(t, "127.0.0.1:"+port, "web.svc.muster.internal.", dns.TypeA).Answer) > 0
	})

	for _, r := range []resolver{unbound, bind, dnsmasq, coreDNS} {
		t.Run(r.name, func(t *testing.T) {
			if r.name == coreDNS.name {
				requireAll(t)
			}
			at := r.run(t, port, nil)
			m := lookup(t, at, "web.svc.muster.internal.", dns.TypeA)
			if len(m.Answer) == 0 || m.Answer[0].Header().Ttl > 1 {
				t.Errorf("got %v, want a TTL of at most 1", m.Answer)
			}
			m = lookup(t, at, "b.web.default.svc.muster.internal.", dns.TypeA)
			if m.Rcode != dns.RcodeNameError || len(m.Ns) == 0 || m.Ns[0].Header().Ttl > 1 {
				t.Errorf("got %v, want NXDOMAIN with a TTL of at most 1", m)
			}
		})
	}
}

// Unbound first asks for a name's address, and would follow a CNAME instead of asking for SRV.
func TestUnboundReturnsSRVRecordsOfHostNames(t *testing.T) {
	slot.Parallel(t)
	register, port := startRegistry(t)
	register("orders", "a", "web-1.web.default.svc.muster.internal")
	register("orders", "b", "web-2.web.default.svc.muster.internal")
	waitUntil(t, startTimeout, "the member lists both instances", func() bool {
		return len(lookup(t, "127.0.0.1:"+port, "orders.svc.muster.internal.", dns.TypeSRV).Answer) == 2
	})

	at := unbound.run(t, port, nil)
	for _, name := range []string{"_orders._tcp.svc", "_orders._tcp.service", "_orders._tcp"} {
		m := lookup(t, at, name+".muster.internal.", dns.TypeSRV)
		if len(m.Answer) != 2 || m.Answer[0].Header().Rrtype != dns.TypeSRV {
			t.Errorf("%s: got %v, want two SRV records", name, m)
		}
	}
	if m := lookup(t, at, "orders.svc.muster.internal.", dns.TypeA); len(addresses(m)) != 1 {
		t.Errorf("the service's own name: got %v, want a CNAME and an address", m)
	}
}

// CoreDNS's etcd plugin reads SkyDNS keys from a member.
func TestCoreDNSServesSkyDNSKeysFromAMember(t *testing.T) {
	requireAll(t)
	members := mustertest.Start(t, 1, "--dns-listen=")
	if _, err := members.Client().Put(t.Context(), "/skydns/example/web/a", []byte(`{"host":"10.0.0.1","port":80}`)); err != nil {
		t.Fatal(err)
	}
	at := coreDNS.run(t, "8600", func(string) string {
		return "example {\n  etcd {\n    path /skydns\n    endpoint " + members.Endpoints()[0] + "\n  }\n}\n"
	})
	if got := addresses(lookup(t, at, "web.example.", dns.TypeA)); !slices.Equal(got, []string{"10.0.0.1"}) {
		t.Errorf("web.example is at %v", got)
	}
}

// A resolver may forward only svc.muster.internal to Muster. Such a resolver rejects a negative
// answer that carries the SOA record of the parent zone, muster.internal.
func TestResolversAcceptSOAOfNegativeAnswers(t *testing.T) {
	requireAll(t)
	_, port := startRegistry(t)
	for _, r := range []resolver{unbound, bind} {
		t.Run(r.name, func(t *testing.T) {
			checkLookups(t, r.run(t, port, func(s string) string { return strings.ReplaceAll(s, `"muster.internal"`, `"svc.muster.internal"`) }))
		})
	}
}

func TestReverseLookupThroughResolver(t *testing.T) {
	requireAll(t)
	_, port := startRegistry(t)
	for _, r := range []resolver{unbound, bind, dnsmasq} {
		t.Run(r.name, func(t *testing.T) {
			at := r.run(t, port, func(s string) string {
				return strings.Replace(strings.ReplaceAll(s, "muster.internal", "10.in-addr.arpa"), "server:\n", "server:\n  local-zone: \"10.in-addr.arpa\" nodefault\n", 1)
			})
			m := lookup(t, at, "1.0.0.10.in-addr.arpa.", dns.TypePTR)
			if len(m.Answer) != 1 || !strings.HasSuffix(m.Answer[0].String(), "web-1.web.default.svc.muster.internal.") {
				t.Errorf("10.0.0.1 is %v", m)
			}
			if m := lookup(t, at, "9.9.0.10.in-addr.arpa.", dns.TypePTR); m.Rcode != dns.RcodeNameError {
				t.Errorf("query for an unregistered address: %v", m)
			}
		})
	}
}

// Resolvers cache negative answers. Even so, a service that was queried before it was registered
// must resolve two seconds after that query. The TTL is one second, and Unbound still serves an
// answer during the second in which its TTL is zero.
func TestNegativeCachingHidesNewServicesOnlyBriefly(t *testing.T) {
	requireAll(t)
	register, port := startRegistry(t)
	for _, r := range []resolver{unbound, bind, dnsmasq, coreDNS} {
		t.Run(r.name, func(t *testing.T) {
			at := r.run(t, port, nil)
			svc := "new-" + strings.ToLower(r.name)
			name := svc + ".svc.muster.internal."
			if m := lookup(t, at, name, dns.TypeA); m.Rcode != dns.RcodeNameError {
				t.Fatalf("lookup before registration: %v", m)
			}
			expired := time.After(2 * time.Second)
			register(svc, "a", "10.0.0.3")

			<-expired
			if m := lookup(t, at, name, dns.TypeA); len(addresses(m)) == 0 {
				t.Errorf("lookup after the negative answer expired: %v", m)
			}
		})
	}
}

// runIsolated runs a script as root in private network and mount namespaces. In those namespaces, a
// member serves DNS on port 53 and resolves the service "web" to 127.0.0.1. $0 is the muster
// binary.
func runIsolated(t *testing.T, script string) string {
	t.Helper()
	prereq.Namespaces(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*startTimeout)
	defer cancel()
	// glibc and systemd-resolved consider the network down unless it has a non-loopback address.
	cmd := exec.CommandContext(ctx, "unshare", "-rnm", "--kill-child", "--pid", "--fork", "bash", "-ec", `
ip link set lo up
ip link add eth0 type veth peer name eth1
ip addr add 10.9.8.7/24 dev eth0
ip link set eth0 up; ip link set eth1 up
echo nameserver 127.0.0.1 > resolv.conf
mount --bind resolv.conf /etc/resolv.conf
$0 server --data-dir data --dns-listen 127.0.0.1:53 > server.log 2>&1 &
$0 registrar run --name web --id web-1 --port 80 > registrar.log 2>&1 &
for i in $(seq 200); do $0 ctl service show web 2> /dev/null | grep -q PASSING && break; sleep 0.1; done
`+script, muster)
	cmd.Dir = t.TempDir()
	var errors strings.Builder
	cmd.Stderr = &errors
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s\n%s", err, out, errors.String())
	}
	return string(out)
}

// Both C libraries query A and AAAA records together. musl fails if either query returns NXDOMAIN.
func TestGlibcAndMuslResolveAService(t *testing.T) {
	program := prereq.MuslLookup(t)
	slot.Parallel(t)
	got := runIsolated(t, "getent ahostsv4 web.svc.muster.internal | grep STREAM; "+program+" web.svc.muster.internal")
	if f := strings.Fields(got); len(f) < 3 || f[0] != "127.0.0.1" || f[len(f)-1] != "127.0.0.1" {
		t.Errorf("glibc and musl found %q", got)
	}
}

// The systemd-resolved package is only unpacked, because installing it would replace the machine's
// resolver.
func TestSystemdResolvedForwardsToMember(t *testing.T) {
	requireAll(t)
	dir := t.TempDir()
	for _, args := range [][]string{{"apt-get", "-q", "download", "systemd-resolved"}, {"sh", "-c", "dpkg -x systemd-resolved_*.deb ."}} {
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	for _, host := range []struct{ servers, heading, forward, setup string }{
		{"of a link", "systemd-resolved", "", `printf 'ADMIN_STATE=configured\nOPER_STATE=routable\nDNS=10.9.8.7\n' > /run/systemd/netif/links/$(ip -o link show eth0 | cut -d: -f1)`},
		{"of a link, and validation", "systemd-resolved", "", `
printf 'ADMIN_STATE=configured\nOPER_STATE=routable\nDNS=10.9.8.7\n' \
  > /run/systemd/netif/links/$(ip -o link show eth0 | cut -d: -f1)
sed -i s/DNSSEC=no/DNSSEC=yes/ /etc/systemd/resolved.conf.d/muster.conf
mkdir /run/dnssec-trust-anchors.d
printf '%s\n' muster.internal elsewhere.example > /run/dnssec-trust-anchors.d/muster.negative`},
		{"in resolved.conf", "systemd-resolved with static servers", "--forward 10.9.8.7", `printf '[Resolve]\nDNS=10.9.8.7\n' > /etc/systemd/resolved.conf`},
		{"in resolv.conf", "systemd-resolved with static servers", "--forward 10.9.8.7", `echo nameserver 10.9.8.7 > resolv.conf`},
	} {
		conf := write(t, t.TempDir(), "muster.conf", snippet(t, host.heading, "127.0.0.1:8600", "8600"))
		// A second DNS server, with a different zone, stands in for the host's regular DNS servers.
		got := runIsolated(t, `
$0 dns --listen 10.9.8.7:53 --zone elsewhere.example. > theirs.log 2>&1 &
$0 dns --listen 127.0.0.1:8600 `+host.forward+` > ours.log 2>&1 &
for at in "10.9.8.7 web.svc.elsewhere.example" "127.0.0.1 -p 8600 web.svc.muster.internal"; do
  for i in $(seq 200); do dig +short +tries=1 +time=1 @$at | grep -q 127 && break; sleep 0.1; done
done
: > resolv.conf
mount -t tmpfs tmpfs /run
mkdir -p /run/systemd/resolve /run/systemd/netif/links
(cat /etc/passwd; echo systemd-resolve:x:0:0::/:/usr/sbin/nologin) > passwd
mount --bind passwd /etc/passwd
mount -t tmpfs tmpfs /etc/systemd
mkdir /etc/systemd/resolved.conf.d
cp `+conf+` /etc/systemd/resolved.conf.d/
`+host.setup+`
`+dir+`/lib/systemd/systemd-resolved > resolved.log 2>&1 &
for i in $(seq 100); do dig +tries=1 @127.0.0.53 localhost > dig.log && break; sleep 0.1; done
for i in 1 2; do
  dig +short @127.0.0.53 web.svc.muster.internal
  dig +short @127.0.0.53 web.svc.elsewhere.example
done
dig @127.0.0.53 web.svc.muster.internal AAAA`)
		if !strings.HasPrefix(got, strings.Repeat("127.0.0.1\n", 4)) || !strings.Contains(got, "NOERROR") {
			t.Errorf("with servers %s, systemd-resolved found\n%s", host.servers, got)
		}
	}
}
