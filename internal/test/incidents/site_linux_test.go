package incidents

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A system sets up and operates a service registry on a site. Its methods fail the test.
type system interface {
	// startServers starts the cluster.
	startServers()
	// startClientHost lets the client host's programs find web. An agent does that by serving port 53
	// and rendering upstreamTemplate.
	startClientHost()
	// startHost starts a new host's application, and registers web and the host's other services.
	startHost(h *host)
	// deployCheck makes a host's agent check another path of the application.
	deployCheck(h *host, path string)
	// drain takes a host out of traffic and waits for the clients, until resume is called.
	drain(h *host)
	resume(h *host)
	// shutDown drains and stops a host's agent. finishBoot waits for the next agent, and ends the
	// drain if that has outlasted the reboot.
	shutDown(h *host)
	finishBoot(h *host)
	leader() *host
	// backUp saves a snapshot, to which restore takes the cluster back.
	backUp()
	restore()
	// serviceName returns the DNS name of the service web.
	serviceName() string
}

// A site is the network of one run.
type site struct {
	system
	t       *testing.T
	network *cluster.Production
	servers []*host
	hosts   []*host // those that run the application
	client  *host

	application string // the argument with which the test binary acts as the application
}

// A host is a machine whose unit is a server, an agent or a container.
type host struct {
	*cluster.Host
	app *program.Process // nil if the application runs in the container
}

const (
	upstreamTemplate = `upstream web {
{{range service "web"}}server {{.Address}}:{{.Port}};
{{else}}server 127.0.0.1:65535; # nginx rejects an empty list
{{end}}}`
	// The user is root because the sandbox has no other.
	nginxConfig = `daemon off; user root root; pid /etc/nginx/pid; events {}
http { access_log off; include upstream.conf; server { listen 127.0.0.1:80; location / { proxy_pass http://web; } } }`
	reloadNginx = "nginx -e stderr -s reload"
	appIsUp     = "curl -fsS http://127.0.0.1:8080/"
)

// newServers returns a site that has only its servers.
func newServers(t *testing.T, network *cluster.Production, systemName string) *site {
	s := &site{t: t, network: network, application: "application"}
	s.system = systems[systemName].open(s)
	for i := 1; i <= 3; i++ {
		s.servers = append(s.servers, &host{Host: network.AddHost(fmt.Sprint("m", i), fmt.Sprint("10.0.0.", i))})
	}
	s.startServers()
	return s
}

// newSite starts the servers, the client host and the hosts with the service.
func newSite(t *testing.T, network *cluster.Production, systemName string, hosts int) *site {
	s := newServers(t, network, systemName)
	s.addHosts(hosts)

	// glibc prefers the addresses that share the longest prefix with the client's. The default is
	// equally far from all hosts, so clients use the order of the DNS answer.
	s.client = &host{Host: network.AddHost("h0", *clientAddr)}
	for path, text := range map[string]string{
		"/home/resolver.py":        resolver,
		"/etc/resolv.conf":         "nameserver 127.0.0.1",
		"/etc/nsswitch.conf":       "hosts: files dns",
		"/etc/passwd":              "root:x:0:0::/:/bin/sh",
		"/etc/group":               "root:x:0:",
		"/etc/nginx/nginx.conf":    nginxConfig,
		"/etc/nginx/upstream.tmpl": upstreamTemplate,
		"/etc/nginx/upstream.conf": "upstream web { server 127.0.0.1:65535; }",
	} {
		s.write(s.client, path, text)
	}
	// The workers of nginx would outlive a master that is killed.
	nginx := s.spawn(s.client, "mkdir /var/lib/nginx; exec setpriv --pdeathsig TERM nginx -e stderr")
	t.Cleanup(func() {
		nginx.Cmd.Process.Signal(syscall.SIGTERM)
		nginx.ExitsWithin(10 * time.Second)
	})
	s.client.Await("test -s /etc/nginx/pid")
	s.spawn(s.client, "exec /usr/bin/python3 resolver.py "+s.serviceName())
	s.startClientHost()
	return s
}

// addHosts adds n hosts that run the service.
func (s *site) addHosts(n int) {
	for range n {
		i := len(s.hosts) + 1
		h := &host{Host: s.network.AddHost(fmt.Sprint("h", i), fmt.Sprint("10.0.1.", i))}
		s.hosts = append(s.hosts, h)
		s.startHost(h)
	}
}

// startApp starts a host's application, and waits until it answers.
func (s *site) startApp(h *host) {
	h.app = s.spawnSelf(h, s.application)
	h.Await(appIsUp)
}

var requestLine = regexp.MustCompile(`(?m)^{"Due".*\n`)

// spawn starts shell code on a host, and kills its process when the test ends.
func (s *site) spawn(h *host, code string) *program.Process {
	p, err := program.Start(program.NewOutput(), "", nil, "sh", h.Shell(), code)
	s.check(err)
	s.t.Cleanup(func() {
		p.Kill()
		if log := requestLine.ReplaceAllString(p.Log(), ""); s.t.Failed() && log != "" {
			s.t.Logf("%s$ %s\n%s", h.Name, code, program.Tail(log))
		}
	})
	return p
}

// spawnSelf starts the test binary on a host.
func (s *site) spawnSelf(h *host, args string) *program.Process {
	return s.spawn(h, "exec "+s.selfCommand(args))
}

// selfCommand returns the command line of the test binary. TestMain interprets the arguments.
func (s *site) selfCommand(args string) string {
	self, err := os.Executable()
	s.check(err)
	return fmt.Sprintf("%q -rate=%d %s", self, *rate, args)
}

// stop ends a host's unit with SIGTERM. Unlike Host.Stop, it accepts Consul's exit code 1.
func (s *site) stop(h *host) {
	h.Signal(syscall.SIGTERM)
	cluster.Eventually(s.t, time.Minute, 10*time.Millisecond, h.Name+" has stopped", func() bool { return !h.Running() })
}

// cut drops all packets between the hosts and the servers until the returned function is called.
// The packets go to a hardware address that no host has, so their senders get no error.
func (s *site) cut(hosts []*host) (heal func()) {
	each := func(command string) {
		for _, h := range hosts {
			for _, server := range s.servers {
				h.Run(fmt.Sprintf(command, server.Addr))
				server.Run(fmt.Sprintf(command, h.Addr))
			}
		}
	}
	each("ip neighbour replace %s dev eth0 lladdr 02:ff:ff:ff:ff:ff nud permanent")
	return func() { each("ip neighbour delete %s dev eth0") }
}

// serverIn returns the server whose address, followed by a port, appears in text.
func (s *site) serverIn(text string) *host {
	i := slices.IndexFunc(s.servers, func(h *host) bool { return strings.Contains(text, h.Addr+":") })
	if i < 0 {
		s.t.Fatalf("%q names no server", text)
	}
	return s.servers[i]
}

func (s *site) write(h *host, path, text string) {
	s.check(os.MkdirAll(filepath.Dir(h.Path(path)), 0o700))
	s.check(os.WriteFile(h.Path(path), []byte(text+"\n"), 0o600))
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}
