package hosts

import (
	"strings"
	"testing"
)

const sidecarGuide = "docs/guides/sidecar.md"

// sidecarWeb is the guide's program. It does not notify systemd, survives SIGHUP and dies of SIGTERM.
const sidecarWeb = `#!/bin/sh
trap 'touch /srv/reloaded' HUP
busybox httpd -f -p 8080 -h /srv &
while :; do sleep 0.1; done`

// sidecarUnit returns the guide's unit, with pairs of old and new text replaced.
func (m *machine) sidecarUnit(replace ...string) string {
	return m.block(sidecarGuide, "Run a service under systemd", 1, replace...)
}

// installWeb installs a script as the guide's program, with a page to serve.
func (m *machine) installWeb(script string) {
	m.add("/srv/index.html", "backend")
	m.add("/usr/bin/web", script)
	m.run("chmod +x /usr/bin/web; chown www-data /srv")
}

// prepareSidecar installs the guide's program and an agent, and makes the guide's grant.
func (m *machine) prepareSidecar(script string) {
	m.installWeb(script)
	m.enrollAgent("")
	m.Host("laptop").Run(m.block(sidecarGuide, "In a secure cluster", 1))
}

// prepareSidecarWithoutAgent installs the guide's program and a token, and returns the unit for them.
func (m *machine) prepareSidecarWithoutAgent(script string) (unit string) {
	m.installWeb(script)
	token := m.Host("laptop").Run("{ " + m.block(sidecarGuide, "Without an agent", 1) + "} | grep ^muster1")
	m.add("/etc/muster/registrar.env", "MUSTER_ENROLL_TOKEN="+token)
	unit = m.sidecarUnit("registrar run", "registrar run --data-dir /var/lib/muster-registrar")
	return unit + m.block(sidecarGuide, "Without an agent", 2)
}

// sidecarContainer imports an image, and returns the guide's command that runs it as a service.
func (m *machine) sidecarContainer(name, port string) string {
	m.run("mkdir -p image/bin; cp /usr/bin/muster image/bin")
	m.importImages()
	return m.block(sidecarGuide, "Run a service in a container", 1, "IMAGE", "busybox", "--name web", "--name "+name,
		"/usr/bin/web --listen :8080", "httpd -f -p "+port, "8080", port)
}

func TestTheGuidesSidecarsDrainAndRestart(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
		m.checkSidecarUnit()
		m.checkSidecarContainer()
	})
}

// watchedWeb follows sd_watchdog_enabled(3). It hangs once the file /srv/hang exists.
const watchedWeb = `#!/bin/sh
trap 'mv /srv/hang /srv/aborted; exit 1' ABRT
busybox httpd -f -p 8080 -h /srv &
systemd-notify --ready
while :; do
	[ "$WATCHDOG_PID" != $$ ] || [ -e /srv/hang ] || systemd-notify WATCHDOG=1
	sleep 0.5
done`

func TestTheGuidesSidecarPassesOnItsWatchdogAndSocket(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
		unit := m.prepareSidecarWithoutAgent(watchedWeb)
		m.checkSidecarWatchdog(unit)
		m.checkSidecarSocket(unit)
	})
}

func (m *machine) checkSidecarWatchdog(unit string) {
	m.addUnit("web", strings.Replace(unit, "Type=notify", "Type=notify\nNotifyAccess=all\nWatchdogSec=6", 1))
	m.awaitAnswer("web", hostAddr)

	m.run("sleep 13") // two intervals of the watchdog
	if restarts := m.run("systemctl show -P NRestarts web"); restarts != "0" {
		m.t.Errorf("the healthy service was restarted %s times", restarts)
	}

	m.run("touch /srv/hang")
	m.eventually(`test -e /srv/aborted && test "$(systemctl show -P NRestarts web)" = 1 && curl -fsS localhost:8080`)
	m.awaitAnswer("web", hostAddr)
	m.run("systemctl disable --now web")
	m.awaitAnswer("web", "")
}

// checkSidecarSocket runs systemd's own proxy, which serves only sockets that were passed to it.
func (m *machine) checkSidecarSocket(unit string) {
	m.run("systemd-run busybox httpd -f -p 127.0.0.1:8081 -h /srv")
	m.add("/etc/systemd/system/activated.socket", "[Socket]\nListenStream=8080")
	m.add("/etc/systemd/system/activated.service",
		strings.Replace(unit, "/usr/bin/web --listen :8080", "/lib/systemd/systemd-socket-proxyd 127.0.0.1:8081", 1))
	m.eventually("curl -fsS localhost:8081")
	m.run("systemctl start activated.socket")

	if got := m.run("curl -fsS -m 60 localhost:8080"); got != "backend" {
		m.t.Errorf("the request that activated the service got %q", got)
	}
	m.awaitAnswer("web", hostAddr)
}

func (m *machine) checkSidecarUnit() {
	m.prepareSidecar(sidecarWeb)
	m.addUnit("web", m.sidecarUnit())
	m.awaitAnswer("web", hostAddr)

	m.run("systemctl reload web")
	m.eventually("test -e /srv/reloaded")
	m.run("curl -fsS localhost:8080")

	// The loop measures how long the program serves. A slow machine only lengthens the result.
	m.run(`began=$(date +%s%3N)
		systemctl stop web &
		while curl -fs localhost:8080; do sleep 0.1; done
		test $(($(date +%s%3N) - began)) -ge 2000
		wait $!`)
	if state := m.run("systemctl show -P ActiveState web"); state != "inactive" {
		m.t.Errorf("the stopped unit is %s, want inactive", state)
	}
	m.awaitAnswer("web", "")
}

func (m *machine) checkSidecarContainer() {
	m.Ctl("host-group", "grant", "fleet", "--services", "web", "--unix-user", "4000")
	create := m.sidecarContainer("web", "8080")

	for _, start := range []string{create, "docker start web", "docker rm web; " + create} {
		m.run(start)
		m.awaitAnswer("web", hostAddr)
		m.run("docker stop web")
		m.awaitAnswer("web", "")
	}
}
