package ecosystem

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// gateAddr is the address of a server in the test. Each program below listens on port 8080, and answers
// a request for /slow once that server has answered.
const gateAddr = "10.0.0.100:9000"

const gatedNginx = `user root; worker_processes 2; pid nginx.pid; events {}
http {
  access_log off;
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  server {
    listen 8080;
    location / { return 200 ok; }
    location /slow { proxy_pass http://` + gateAddr + `; }
  }
}`

const gatedWSGI = `import subprocess

def app(environ, start_response):
    if environ["PATH_INFO"] == "/slow":
        subprocess.run(["curl", "-fsSo", "/dev/null", "http://` + gateAddr + `"], check=True)
    start_response("200 OK", [])
    return [b"ok"]
`

const gatedNode = `const cluster = require('cluster'), http = require('http');
if (process.argv[2] === 'cluster' && cluster.isPrimary) {
  cluster.fork();
  cluster.fork();
  process.on('SIGTERM', () => cluster.disconnect());
} else {
  const server = http.createServer((request, response) => {
    if (request.url !== '/slow') return response.end('ok');
    http.get('http://` + gateAddr + `', {agent: false}, gate => gate.pipe(response));
  }).listen(8080);
  if (!cluster.isWorker) process.once('SIGTERM', () => server.close());
}`

func TestServersStopAndReloadWithoutFlags(t *testing.T) {
	requireAll(t)
	prereq.Programs(t, "nginx", "gunicorn", "node", "npm", "curl", "pgrep")
	for name, server := range map[string]gatedServer{
		"nginx": {`nginx -e stderr -p "$HOME" -c nginx.conf -g 'daemon off;'`, true},
		// See startShops for the log level.
		"gunicorn": {"gunicorn --log-level error --bind 0.0.0.0:8080 --workers 2 gated:app", true},
		"cluster":  {"node app.js cluster", false},
		"npm":      {"npm --no-update-notifier start", false},
		// Unlike Debian's sh, bash executes the server in its own place, so npm's signal reaches it.
		"npm-bash": {"npm --no-update-notifier --script-shell bash start", false},
	} {
		t.Run(name, func(t *testing.T) {
			cluster.WithProduction(t, func(p *cluster.Production) { server.check(t, p) })
		})
	}
}

// asPID1 precedes a command that is to run as in a container.
const asPID1 = "unshare --pid --fork --kill-child --mount-proc"

func TestPostgreSQLShutsDownCleanlyWithoutFlags(t *testing.T) {
	requireAll(t)
	prereq.Programs(t, "pgrep")
	bin := filepath.Dir(prereq.File(t, "/usr/lib/postgresql/*/bin/postgres"))
	// PostgreSQL refuses to run as root. Like an entry point, unshare executes it in its own place.
	asUser := "unshare --map-user=70 --map-group=70 " + bin
	server := asUser + "/postgres -D data -h 127.0.0.1 -k ''"
	psql := bin + "/psql -XAt -h 127.0.0.1 -U postgres"

	cluster.WithProduction(t, func(p *cluster.Production) {
		p.Ctl("host-group", "grant", "fleet", "--services", "shop")
		for n, prefix := range []string{asPID1, ""} {
			h := addSidecarHost(p, n+1, prefix, "5432", server, psql+" -c 'select 1'")
			h.Run("echo postgres:x:70:70::/:/bin/sh > /etc/passwd; " + asUser + "/initdb -N -A trust data")
			h.Start()
			p.Host("h2").Await("dig @127.0.0.1 -p 8600 +short shop.svc.muster.internal | grep -x " + h.Addr)

			// After SIGTERM, the server would wait for this client until it is killed.
			h.Run("(sleep 600 | " + psql + ") &> /dev/null &")
			h.Await(psql + ` -c "select state from pg_stat_activity" | grep -x idle`)
			signalSidecar(h, "TERM")
			waitUntil(t, 20*time.Second, h.Name+"'s sidecar exits", func() bool { return !h.Running() })
			h.Run(bin + "/pg_controldata data | grep 'cluster state: *shut down$'")
		}
	})
}

// addSidecarHost adds a host whose sidecar runs behind a prefix, and has only the required flags.
func addSidecarHost(p *cluster.Production, n int, prefix, port, command, ready string) *cluster.Host {
	h := p.AddHost(fmt.Sprint("s", n), fmt.Sprint("10.0.0.", 30+n))
	token := p.Ctl("token", "create", "--for", "agent", "--group", "fleet")
	h.SetUnit(fmt.Sprintf("MUSTER_ENROLL_TOKEN=%s exec %s muster registrar run --name shop --port %s -- %s",
		token, prefix, port, command), ready)
	return h
}

func signalSidecar(h *cluster.Host, name string) {
	h.Run("pkill -" + name + " --ns $$ --nslist uts -f '^muster registrar'")
}

type gatedServer struct {
	command string
	reloads bool
}

// check reloads and stops the server on two hosts, once as PID 1, while a client sends requests.
func (s gatedServer) check(t *testing.T, p *cluster.Production) {
	m1 := p.Host("m1")
	m1.Stop()
	m1.Configure("MUSTER_DNS_LISTEN=0.0.0.0:8600")
	m1.Start()
	p.Ctl("host-group", "grant", "fleet", "--services", "shop")
	g := startGate(t)

	hosts := []*cluster.Host{s.addHost(t, p, 1, asPID1), s.addHost(t, p, 2, "")}
	start := func(h *cluster.Host) {
		h.Start()
		m1.Await("dig @127.0.0.1 -p 8600 +short shop.svc.muster.internal | grep -x " + h.Addr)
	}
	for _, h := range hosts {
		start(h)
	}
	srv := &srvClient{server: m1.Addr + ":8600", cache: map[dns.Question]cachedAnswer{}}
	transport := &http.Transport{DisableKeepAlives: true, DialContext: srv.dial}
	c := startCaller(t, "the SRV client", "http://shop.svc.muster.internal", transport)
	defer c.stop()
	c.await(t, "ok")

	for _, h := range hosts {
		if s.reloads {
			for _, name := range []string{"HUP", "USR1"} {
				g.holdRequest(t, h, "SIG"+name, func() { signalSidecar(h, name) })
			}
		}

		g.holdRequest(t, h, "the stop", func() {
			signalSidecar(h, "TERM")
			m1.Await("! dig @127.0.0.1 -p 8600 +short shop.svc.muster.internal | grep -x " + h.Addr)
			time.Sleep(2 * time.Second) // the drain delay
		})
		waitUntil(t, 10*time.Second, h.Name+"'s sidecar exits", func() bool { return !h.Running() })
		start(h)
	}
}

// addHost adds a host with the server's files.
func (s gatedServer) addHost(t *testing.T, p *cluster.Production, n int, prefix string) *cluster.Host {
	t.Helper()
	h := addSidecarHost(p, n, prefix, "http=8080", s.command, "curl -fsS localhost:8080")
	for name, text := range map[string]string{
		"nginx.conf": gatedNginx, "gated.py": gatedWSGI, "app.js": gatedNode,
		"package.json": `{"scripts": {"start": "node app.js"}}`,
	} {
		write(t, h.Path("home"), name, text)
	}
	h.Run("echo root:x:0:0::/:/bin/sh > /etc/passwd; echo root:x:0: > /etc/group") // for nginx
	return h
}

// A gate is the server at gateAddr. It sends a channel for each request, and answers when that is closed.
type gate chan chan struct{}

func startGate(t *testing.T) gate {
	t.Helper()
	l, err := net.Listen("tcp", gateAddr)
	if err != nil {
		t.Fatal(err)
	}

	g := make(gate, 1)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		release := make(chan struct{})
		g <- release
		select {
		case <-release:
			fmt.Fprint(w, "ok")
		case <-r.Context().Done():
		}
	})}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return g
}

// holdRequest keeps a request running on h until well after an event, and requires it to succeed.
func (g gate) holdRequest(t *testing.T, h *cluster.Host, name string, event func()) {
	t.Helper()
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	result := make(chan error, 1)
	go func() {
		_, err := post(t.Context(), client, "http://"+h.Addr+":8080/slow")
		result <- err
	}()

	select {
	case release := <-g:
		event()
		time.Sleep(2 * time.Second) // a server or sidecar that does not wait exits meanwhile
		if !h.Running() {
			t.Errorf("%s: the sidecar exited while a request ran through %s", h.Name, name)
		}
		close(release)
	case err := <-result:
		t.Fatalf("%s: the request ended before %s: %v", h.Name, name, err)
	}
	if err := <-result; err != nil {
		t.Errorf("%s: the request that ran through %s failed: %v", h.Name, name, err)
	}
}
