package hosts

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/localnode"
)

// socketServices run under the guide's unit, under a dynamic user, and in a container.
const socketServices = "web dynamic boxed"

func TestAServiceNeedsOnlyAGrantToItsUnixUser(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
		m.Ctl("host-group", "withdraw", "fleet", "--services", "web")
		m.enrollAgent("")
		m.installWeb(sidecarWeb)

		m.checkPrintedGrant()
		m.checkOtherUser()

		m.Ctl("host-group", "grant", "fleet", "--services", "dynamic", "--unix-user", "dynamic")
		m.addUnit("dynamic", m.sidecarUnit("User=www-data", "DynamicUser=yes", "--name web", "--name dynamic",
			"/usr/bin/web --listen :8080", "/bin/busybox httpd -f -p 8081 -h /srv", "8080", "8081"))
		m.Ctl("host-group", "grant", "fleet", "--services", "boxed", "--unix-user", "4000")
		m.run(m.sidecarContainer("boxed", "8082"))
		m.awaitSocketServices()

		m.checkAgentsAbsence()
		m.checkRebootDuringOutage()
	})
}

// curlSocket returns a command, up to the URL's path, that calls the agent's socket as a user.
func curlSocket(user string) string {
	return "sudo -u " + user + " curl -fsS --unix-socket " + localnode.SystemSocket + " localhost"
}

// checkPrintedGrant starts the guide's unit without a grant, and runs the command that it prints.
func (m *machine) checkPrintedGrant() {
	m.add("/etc/systemd/system/web.service", m.sidecarUnit())
	m.run("systemctl enable --now --no-block web")
	grant := strings.TrimSpace(m.block(sidecarGuide, "In a secure cluster", 1))
	m.eventually(`systemctl show -P StatusText web | grep -F "'` + grant + `'"`)

	const pids = "systemctl show -P MainPID web muster-agent"
	before := m.run(pids)
	m.Host("laptop").Run(grant)
	m.awaitAnswer("web", hostAddr)
	m.eventually("systemctl is-active web")
	if after := m.run(pids); after != before {
		m.t.Errorf("the grant changed the processes from %q to %q", before, after)
	}
}

// checkOtherUser requires that a second user gets nothing of web's, with or without its own grant.
func (m *machine) checkOtherUser() {
	m.Ctl("role", "add", "web", "--for", "app", "--prefix", "web/")
	m.Ctl("host-group", "grant", "fleet", "--local-role", "web", "--unix-user", "www-data")
	m.eventually("sudo -u www-data muster ctl put web/password secret")
	m.run("useradd other")
	m.fails("muster ctl get web/password", "root on h3 has no grant")

	refused := func(unit, reason string) {
		m.fails("sudo -u other muster ctl get web/password", reason)
		m.fails(curlSocket("other")+`/v1/agent/services/web -X PUT -d '{"ports": {"http": 8080}}'`, "403")
		m.run("systemd-run --uid other --unit " + unit + " muster registrar run --name web --id second --port 8080")
		m.eventually("journalctl -u " + unit + " | grep -e '--services web --unix-user other'")
		m.Host("laptop").Run(`test "$(muster ctl service show web | grep -c h3)" = 1`)
		m.run("systemctl stop " + unit)
	}
	refused("ungranted", "other on h3 has no grant")

	m.Ctl("role", "add", "other", "--for", "app", "--prefix", "other/")
	m.Ctl("host-group", "grant", "fleet", "--services", "other", "--local-role", "other", "--unix-user", "other")
	m.eventually("sudo -u other muster ctl put other/key value")
	refused("granted", "permission denied")
}

// awaitSocketServices waits until the services are healthy, listed, and able to use the socket.
func (m *machine) awaitSocketServices() {
	m.t.Helper()
	m.eventually("docker exec boxed muster ctl service wait boxed --timeout 1s")
	for service := range strings.FieldsSeq(socketServices) {
		m.Ctl("service", "wait", service, "--node", m.name, "--timeout", patience.String())
		m.awaitAnswer(service, hostAddr)
	}
}

func (m *machine) checkAgentsAbsence() {
	m.staysListed("a restart of the agent", func() { m.run("systemctl restart muster-agent") })

	m.add("/run/systemd/system/muster-agent.service.d/crash.conf", "[Service]\nRestart=no")
	m.run("systemctl daemon-reload")
	m.staysListed("a crash of the agent", func() {
		m.run("systemctl kill -s KILL muster-agent; sleep 50") // the leases last 30 s
		m.run("not systemctl is-active muster-agent; systemctl start muster-agent")
	})
}

func (m *machine) checkRebootDuringOutage() {
	m.staysListed("a reboot during an outage", func() {
		for _, member := range m.Members() {
			member.Kill()
		}
		m.shutDown()
		m.boot()
		m.run("systemctl is-active web; systemctl is-active dynamic")
		m.eventually("for port in 8080 8081 8082; do curl -fsS localhost:$port; done")
		m.eventually(allListed)
		m.run("for path in version v1/services/web; do " + curlSocket("www-data") + "/$path; done")

		for _, member := range m.Members() {
			member.Launch()
		}
		m.Host("laptop").Await("muster ctl endpoint health")
		m.eventually(`test -z "$(systemctl show -P StatusText web dynamic)"`)
	})
}

// allListed is shell code that fails unless the local agent lists all of socketServices.
const allListed = "for service in " + socketServices + `; do
	test "$(dig @127.0.0.1 -p 8600 +short $service.svc.muster.internal)" = ` + hostAddr + ` ||
		{ echo "$service is missing at $(date +%T)"; exit 1; }
done`

// staysListed requires another host to list the services during an event, and until they have
// recovered from it.
func (m *machine) staysListed(name string, event func()) {
	m.t.Helper()
	m.t.Log(name)
	ctx, cancel := context.WithCancel(m.t.Context())
	var wg sync.WaitGroup
	var missing error
	wg.Go(func() {
		for missing == nil && retry.Sleep(ctx, 200*time.Millisecond) {
			_, missing = m.Host("h2").Try(allListed)
		}
	})
	defer func() {
		cancel()
		wg.Wait()
		if missing != nil {
			m.t.Errorf("during %s: %v", name, missing)
		}
	}()

	event()
	m.awaitSocketServices()
}
