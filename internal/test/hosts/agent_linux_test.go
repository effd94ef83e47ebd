package hosts

import (
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// webService is the agent's definition of the service that startWeb runs.
const webService = "services: [{name: web, ports: {http: 8090}, checks: [{http: /, interval: 1s}]}]"

// startWeb runs the only instance of web on the host.
func (m *machine) startWeb() {
	m.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
	m.Host("h1").Stop()
	m.add("/srv/index.html", "backend")
	m.addUnit("web", "[Service]\nExecStart=/bin/busybox httpd -f -p 8090 -h /srv")
}

// awaitAnswer waits until another host's agent gives the addresses for a service.
func (m *machine) awaitAnswer(service, addresses string) {
	m.t.Helper()
	m.Host("h2").Await(`test "$(dig @127.0.0.1 -p 8600 +short ` + service + `.svc.muster.internal)" = '` + addresses + "'")
}

func TestRequestsArriveThroughNginxAndServicesDrainFirst(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.startWeb()
		m.enrollAgent(webService)
		m.awaitAnswer("web", hostAddr)
		m.configureResolver("systemd-resolved")
		m.Ctl("dns", "set", "fixed.muster.internal", "A", "10.0.0.1")
		m.eventually("getent hosts fixed.muster.internal")
		m.addEarlyLookup("fixed.muster.internal")

		// The second template lacks the guide's else branch.
		m.add("/etc/muster/agent.yaml", m.block("docs/guides/templates.md", "nginx under systemd", 1)+`
  - contents: 'upstream bare { {{range service "web"}}server {{hostPort .Address .Port}}; {{end}}}'
    dest: /etc/nginx/conf.d/bare.conf
    command: systemctl reload nginx`)
		m.run(m.block("docs/guides/templates.md", "nginx under systemd", 2))
		m.eventually("muster agent status | grep '2 of 2 files current'")
		m.add("/etc/nginx/conf.d/site.conf", "server { listen 81; location / { proxy_pass http://web; } } server { listen 82; location / { proxy_pass http://bare; } }")
		m.run("systemctl reload nginx")
		check := func() {
			m.run("systemctl is-active lookup; systemctl is-active nginx; systemctl is-system-running; getent hosts " + siteName)
			m.eventually("curl -fs localhost:81 | grep backend; curl -fs localhost:82 | grep backend; muster agent status | grep '2 of 2 files current'")
			m.awaitAnswer("web", hostAddr)
		}
		m.survives(check)

		// Clients may keep an answer for five seconds.
		if served := m.servedAfterDrain(); served < 5*time.Second {
			t.Errorf("the service stopped %v after it had left DNS", served)
		}

		// The cluster is down while the host boots.
		for _, member := range m.Members() {
			member.Kill()
		}
		m.boot()
		m.run("systemctl is-active lookup; systemctl is-active nginx; systemctl is-system-running; curl -fs localhost:82 | grep backend")
		m.shutDown()
	})
}

// servedAfterDrain shuts the host down, and returns how long web accepted connections after it had
// left another host's DNS.
func (m *machine) servedAfterDrain() time.Duration {
	var left, closed time.Time
	var wg sync.WaitGroup
	wg.Go(func() {
		for tick := time.Tick(100 * time.Millisecond); closed.IsZero(); <-tick {
			if conn, err := net.DialTimeout("tcp", hostAddr+":8090", 5*time.Second); err != nil {
				closed = time.Now()
			} else {
				conn.Close()
			}
		}
	})
	m.run("systemctl poweroff")
	m.awaitAnswer("web", "")
	left = time.Now()
	wg.Wait()
	m.shutDown()
	return closed.Sub(left)
}

func TestContainersAreRegisteredAndResolveServicesOnEveryNetwork(t *testing.T) {
	const guide = "docs/guides/containers.md"
	withMachine(t, func(m *machine) {
		m.install()
		m.enrollAgent("")
		m.configureResolver("systemd-resolved")
		m.importImages()
		m.run(m.block(guide, "Socket access", 1))
		m.run(m.block(guide, "DNS in containers", 1))
		m.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
		for line := range strings.Lines(m.block(guide, "Registering containers", 1, "docker run", "docker run --restart always")) {
			switch {
			case strings.HasPrefix(line, "muster agent --docker"):
			case strings.HasPrefix(line, "muster ctl"):
				m.Host("m1").Await(strings.TrimSpace(line) + " | grep " + hostAddr + ":8080")
			default:
				m.run(line)
			}
		}

		m.Ctl("host-group", "grant", "fleet", "--services", "open,closed")
		m.run(`docker network create user; docker network create --internal internal
			docker network create -d macvlan -o parent=host0 --subnet 10.0.0.0/16 --ip-range 10.0.9.0/24 macvlan
			docker run -d --restart always -p 127.0.0.1:8086:80 -l muster.name=open -l muster.check.tcp=true nginx
			docker run -d --restart always --stop-signal KILL -p 127.0.0.1:8087:80 -l muster.name=closed -l muster.check.tcp=true busybox sleep 9999`)
		m.survives(func() {
			m.awaitAnswer("web", hostAddr)
			m.eventually("curl -fs web.svc.muster.internal:8080 | grep container")
			for _, network := range []string{"bridge", "host", "user", "internal", "macvlan"} {
				m.run("docker run --rm --network " + network + " busybox sh -ec 'nslookup -type=a web.svc.muster.internal; nslookup -type=a " + siteName + "' > answers\n" +
					"grep -F " + hostAddr + " answers; grep -F 192.0.2.80 answers")
			}
			m.eventually("muster agent checks | grep 'open.*PASSING'; muster agent checks | grep 'closed.*nothing listens'")
			m.awaitAnswer("closed", "")
		})
	})
}

func TestOnlyACrashedContainerIsAnOutage(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Ctl("host-group", "grant", "fleet", "--services", "stopped,killed,removed,crashed,transient,unseen,bystander")
		m.enrollAgent("")
		m.importImages()
		m.run(m.block("docs/guides/containers.md", "Socket access", 1))

		// As PID 1, sleep ignores SIGTERM, so every container exits with 137.
		start := func(name, flags string) {
			m.run("docker run -d --stop-timeout 1 -p 80 -l muster.enable=true --name " + name + " " + flags +
				" busybox sleep 9999")
			m.awaitAnswer(name, hostAddr)
		}
		const crash = `crash() { kill -9 "$(docker inspect -f '{{.State.Pid}}' $1)"; }; `
		// The crashes come last, so that the leader has judged the other exits when it reports
		// them.
		for _, c := range []struct{ name, flags, end string }{
			{"stopped", "", "docker stop stopped"},
			{"killed", "", "docker kill killed"},
			{"removed", "", "docker rm -f removed"},
			{"bystander", "", "systemctl restart docker"},
			{"crashed", "", "docker kill -s HUP crashed; crash crashed"},
			{"transient", "--rm", "crash transient"},
			{"unseen", "", "systemctl stop muster-agent; crash unseen; systemctl start muster-agent"},
		} {
			start(c.name, c.flags)
			m.run(crash + c.end)
			m.awaitAnswer(c.name, "")
		}

		m.Host("m1").Await(`test "$(muster ctl get --prefix --keys-only ` + hostrecord.VanishedPrefix +
			` | sed 's,.*/,,' | xargs)" = 'crashed transient unseen'`)
		m.Host("m1").Await("{ muster ctl doctor --services || true; } | grep transient")
	})
}

func TestAgentSettingsAgreeWithTheUnitAndATypoIsHarmless(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Ctl("host-group", "grant", "fleet", "--services", "seen,hidden")
		m.run("touch /var/tmp/maintenance; mkdir /etc/muster/conf.d")
		m.enrollAgent(`
log: {outputs: [stderr, /var/log/muster/agent.log]}
services-dir: /etc/muster/conf.d
services:
  - {name: seen, ports: {http: 80}, checks: [{exec: [/usr/bin/pgrep, -x, nginx], interval: 1s}]}
  - {name: hidden, ports: {http: 80}, checks: [{exec: [/usr/bin/test, "!", -e, /var/tmp/maintenance], interval: 1s}]}`)
		m.configureResolver("systemd-resolved")
		m.fails("muster ctl endpoint health", "muster ctl enroll")
		m.run("cp /etc/muster/agent.yaml good.yaml; sudo muster agent validate")

		for setting, reason := range map[string]string{
			"log-levl: info":                  "log-levl",
			"metrics-listen: 127.0.0.1:80":    "address already in use",
			"kubernetes-annotations: /nofile": "/nofile",
		} {
			m.add("/etc/muster/agent.yaml", setting)
			m.fails("systemctl restart muster-agent", "failed")
			m.run("systemctl is-failed muster-agent; systemctl show -P StatusText muster-agent | grep -e '" + reason + "'")
			m.run("test -z \"$(ss -Hlnut 'sport = 8600')\"; journalctl -u muster-agent -p err | grep -e '" + reason + "'")
			m.fails("timeout 10 muster agent status", "systemctl status muster-agent")
			m.run("cp good.yaml /etc/muster/agent.yaml; systemctl start muster-agent")
			m.run("systemctl reset-failed muster-agent") // systemd allows only five starts in ten seconds
		}
		for setting, reason := range map[string]string{
			"log-levl: info": "log-levl", "dns-listen: 0.0.0.0:53": "in use", "dns-listen: 127.0.0.1:8600": "", "http-listen: unix:/srv/api.sock": "/srv",
			"http-listen: unix:/run/lock/api.sock": "ReadWritePaths", "templates: [{contents: x, dest: /run/lock/out}]": "ReadWritePaths",
			"http-listen: unix:/var/run/muster-agent/api.sock": "", "data-dir: /var/lib/muster-agent\nhttp-listen: unix:/run/lock/api.sock": "ReadWritePaths",
		} {
			m.add("/etc/muster/agent.yaml", setting)
			if reason != "" {
				m.fails("sudo muster agent validate", reason)
			} else {
				m.run("sudo muster agent validate")
			}
			m.run("cp good.yaml /etc/muster/agent.yaml")
		}

		// Validation has the paths and groups of the unit.
		m.run("install -d -m 775 -g www-data /srv/rendered")
		m.add("/etc/muster/agent.yaml", "templates: [{contents: x, dest: /srv/rendered/out}]")
		m.fails("cd /etc/muster; sudo muster agent validate agent.yaml", "ReadWritePaths")
		m.add("/etc/systemd/system/muster-agent.service.d/render.conf", "[Service]\nReadWritePaths=/srv/rendered")
		m.fails("systemctl daemon-reload; sudo muster agent validate", "cannot write")
		m.add("/etc/systemd/system/muster-agent.service.d/render.conf", "SupplementaryGroups=www-data")
		m.run("systemctl daemon-reload; sudo muster agent validate; systemctl reset-failed muster-agent; systemctl restart muster-agent")
		m.eventually("grep x /srv/rendered/out")
		m.run("cp good.yaml /etc/muster/agent.yaml")

		// The unit keeps trying an address that the host may still get, but nothing waits for it.
		m.add("/etc/muster/agent.yaml", "metrics-listen: 10.0.0.99:8522")
		m.fails("sudo muster agent validate", "10.0.0.99")
		m.fails("systemctl restart muster-agent", "failed")
		m.eventually("test -z \"$(ss -Hlnut 'sport = 8600')\"")
		m.run("ip address add 10.0.0.99/16 dev host0")
		m.eventually("systemctl is-active muster-agent")

		// A bad template and a bad service file stop only themselves.
		m.run("cp good.yaml /etc/muster/agent.yaml; echo 'nmae: x' > /etc/muster/conf.d/bad.yaml")
		m.add("/etc/muster/agent.yaml", "templates: [{contents: '{{nope}}', dest: /var/lib/muster-agent/out}]")
		m.fails("sudo muster agent validate", "bad.yaml")
		m.fails("sudo muster agent validate", "nope")
		// An operator may order the agent after a unit that waits for lookups.
		m.add("/etc/systemd/system/muster-agent.service.d/order.conf", "[Unit]\nAfter=nginx.service")
		m.run("systemctl daemon-reload; systemctl restart muster-agent")
		m.survives(func() {
			m.eventually("getent hosts seen.svc.muster.internal; muster agent checks | grep 'seen.*PASSING'; muster agent checks | grep 'hidden.*exit status 1'")
			m.run("grep 'agent is ready' /var/log/muster/agent.log; journalctl -b -u muster-agent -p warning > warnings; grep bad.yaml warnings; not grep level=INFO warnings")
		})
	})
}

func TestAFirstEnrollmentAtBootDoesNotHoldItUp(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		token := m.Ctl("token", "create", "--for", "agent", "--group", "fleet")
		m.setUp("h1 and h2", "AGENT_TOKEN", token, " --now", "")
		m.add("/etc/muster/registrar.yaml", "node: {name: sidecar}\ndrain: {delay: 0s}\nservices: [{name: web, addr: 10.0.0.77, ports: {http: 80}}]")
		m.add("/etc/muster/registrar.env", "MUSTER_ENROLL_TOKEN="+m.Ctl("token", "create", "--for", "agent", "--group", "fleet"))
		m.run("systemctl enable muster-registrar")
		m.shutDown()
		for _, member := range m.Members() {
			member.Stop()
		}
		m.boot()
		m.run("systemctl is-active nginx; systemctl status muster-agent | grep 'waiting for the cluster'")
		for _, member := range m.Members() {
			member.Launch()
		}
		m.survives(func() {
			m.eventually("dig @127.0.0.1 -p 8600 +short web.svc.muster.internal | grep 10.0.0.77")
			m.run("test -z \"$(systemctl show -P StatusText muster-agent)\"")
		})
	})
}
