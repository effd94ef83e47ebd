package hosts

import (
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/testutil/must"
)

// block returns a code block of a page, counting from 1 below a heading. The arguments that follow
// are pairs of a placeholder and its replacement.
func (m *machine) block(page, heading string, n int, replace ...string) string {
	m.t.Helper()
	text, err := os.ReadFile("../../../" + page)
	must.Do(m.t, err)
	_, section, _ := strings.Cut(string(text), "# "+heading+"\n")
	blocks := regexp.MustCompile("(?ms)^```[a-z ]*\n(.*?)^```$").FindAllStringSubmatch(section, n)
	if len(blocks) < n {
		m.t.Fatalf("%s has no block %d under %q", page, n, heading)
	}
	// The test edits files itself.
	return strings.NewReplacer(replace...).Replace(regexp.MustCompile("(?m)^sudoedit .*\n").ReplaceAllString(blocks[n-1][1], ""))
}

// install installs the package with the first command of the deployment guide.
func (m *machine) install() {
	m.t.Helper()
	command, _, _ := strings.Cut(m.block("deploy/README.md", "Packages", 1, "_amd64", ""), "\n")
	m.run(command)
}

// setUp runs the production guide's commands for one kind of host.
func (m *machine) setUp(hosts string, replace ...string) {
	m.t.Helper()
	_, commands, found := strings.Cut(m.block("docs/operate/production.md", "Under systemd", 1, replace...), "# "+hosts+"\n")
	if !found {
		m.t.Fatalf("the production guide has no commands for %s", hosts)
	}
	commands, _, _ = strings.Cut(commands, "\n\n")
	m.run(commands)
}

// enrollAgent starts an agent in the fixture's cluster, with further settings.
func (m *machine) enrollAgent(settings string) {
	m.t.Helper()
	m.add("/etc/muster/agent.yaml", settings)
	m.setUp("h1 and h2", "AGENT_TOKEN", m.Ctl("token", "create", "--for", "agent", "--group", "fleet"))
}

// configureResolver follows a section of the DNS guide.
func (m *machine) configureResolver(heading string) {
	m.t.Helper()
	m.add("/etc/systemd/resolved.conf.d/muster.conf", m.block("docs/guides/dns.md", heading, 1))
	m.run(m.block("docs/guides/dns.md", heading, 2, "192.0.2.1 192.0.2.2", siteDNS))
}

// addUnit enables a unit that starts with the default target, as a service would.
func (m *machine) addUnit(name, text string) {
	m.t.Helper()
	m.add("/etc/systemd/system/"+name+".service", text+"\n[Install]\nWantedBy=default.target")
	m.run("systemctl enable --now " + name)
}

// addEarlyLookup adds a unit that must resolve the names as soon as the boot allows lookups.
func (m *machine) addEarlyLookup(names string) {
	m.t.Helper()
	m.addUnit("lookup", "[Unit]\nAfter=network.target nss-lookup.target\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/usr/bin/getent hosts "+names)
}

// resolvesDuringShutdown reboots the host, and requires a unit that is slow to stop to resolve the names.
func (m *machine) resolvesDuringShutdown(names string) {
	m.t.Helper()
	m.addUnit("slow", `[Unit]
After=network.target nss-lookup.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
ExecStop=/bin/sh -ec 'sleep 7; getent hosts `+names+`; touch /root/resolved'`)
	m.shutDown()
	m.boot()
	m.run("rm resolved; systemctl disable slow")
}

// importImages stands in for a registry, which the network lacks. Both images hold only busybox.
func (m *machine) importImages() {
	m.t.Helper()
	m.run(`mkdir -p image/bin; cp /bin/busybox image/bin; echo container > image/index.html
		for tool in sh cat sleep httpd nslookup; do ln -s busybox image/bin/$tool; done
		tar -C image -c . | docker import - busybox
		tar -C image -c . | docker import -c 'CMD ["sh", "-c", "trap exit TERM; httpd -f & wait"]' - nginx`)
}

// siteDNS is the address of the site's resolver, which knows only siteName.
const siteDNS, siteName = "10.0.0.254", "www.example.test"

func serveSiteDNS(t *testing.T) {
	t.Helper()
	must.Do(t, exec.Command("ip", "address", "add", siteDNS+"/16", "dev", "br0").Run())
	conn, err := net.ListenPacket("udp", siteDNS+":53")
	must.Do(t, err)
	t.Cleanup(func() { conn.Close() })
	server := dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		reply.RecursionAvailable = true
		switch question := q.Question[0]; {
		case !strings.EqualFold(question.Name, siteName+"."):
			reply.Rcode = dns.RcodeNameError
		case question.Qtype == dns.TypeA:
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.IPv4(192, 0, 2, 80)}}
		}
		_ = w.WriteMsg(reply) // the client tries again
	})}
	go func() { _ = server.ActivateAndServe() }() // it returns only when conn is closed
}
