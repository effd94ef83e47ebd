package hosts

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

func TestAMemberAndAnAgentShareAHost(t *testing.T) {
	withMachine(t, func(m *machine) {
		// The reader follows the installation guide first, and then starts again.
		m.install()
		m.run(m.block("docs/start/install.md", "Start a member from a package", 1))
		m.run("systemctl stop muster; rm -r /var/lib/muster/data")
		m.add("/etc/muster/server.env", "MUSTER_DNS_FORWARD="+siteDNS)
		m.setUp("m1", "10.0.0.1", hostAddr)
		m.fails("sudo -u nobody muster ctl endpoint health", "sudo")
		m.run("muster ctl host-group add fleet --services web; muster ctl dns set fixed.muster.internal A 10.0.0.1")
		m.add("/etc/muster/agent.yaml", "drain: {delay: 1s}\nservices: [{name: web, ports: {http: 80}, checks: [{http: /, interval: 1s}]}]")
		m.setUp("h1 and h2", "AGENT_TOKEN", m.run("muster ctl token create --for agent --group fleet 2> /dev/null"))

		// All the host's lookups go through the member.
		m.run("sed -i /^DNS=/d /etc/systemd/network/10-lan.network; networkctl reload")
		m.configureResolver("systemd-resolved with static servers")
		m.importImages()
		m.eventually("getent hosts " + siteName)
		m.addEarlyLookup("fixed.muster.internal " + siteName)
		check := func() {
			m.run("systemctl is-system-running; systemctl is-active lookup; test $(systemctl show -P NRestarts muster) = 0")
			m.run("dig @127.0.0.1 -p 8600 +short " + siteName + " | grep 192.0.2.80")
			m.eventually("getent hosts web.svc.muster.internal")
		}
		m.survives(check)
		m.shell("cp '" + prereq.MuslLookup(t) + "' root/usr/bin/musl-lookup")
		m.run("for _ in $(seq 40); do resolvectl flush-caches; musl-lookup web.svc.muster.internal; done")
		m.resolvesDuringShutdown("fixed.muster.internal " + siteName)
		m.run("docker run --rm busybox nslookup -type=a " + siteName + " | grep 192.0.2.80")
		for _, order := range []string{"restart muster-agent", "restart muster", "restart muster muster-agent", "stop muster; systemctl restart muster-agent; systemctl start muster"} {
			m.run("systemctl reset-failed muster muster-agent; systemctl " + order) // systemd allows only five starts in ten seconds
			check()
		}

		// The member serves other hosts, and the agent asks for the default address.
		m.add("/etc/muster/server.env", "MUSTER_DNS_LISTEN=0.0.0.0:8600")
		m.add("/etc/muster/agent.yaml", "dns-listen: 127.0.0.1:8600")
		m.run(m.block("deploy/systemd/README.md", "Changing settings", 1) + "systemctl restart muster muster-agent")
		m.survives(func() {
			check()
			m.Host("h2").Await("dig @" + hostAddr + " -p 8600 +short web.svc.muster.internal | grep " + hostAddr)
		})

		m.run("cp /etc/muster/server.env good.env; install -d -o muster /srv/open")
		for setting, reason := range map[string]string{
			"MUSTER_LOG_LEVEL=loud": "loud", "MUSTER_LOG_OUTPUTS=/var/log/muster.log": "/var/log", "MUSTER_DNS_ZONE=a..b": "a..b",
			"MUSTER_LOG_OUTPUTS=/var/log/muster":  "directory",
			"MUSTER_DATA_DIR=/var/lib/mustr/data": "/var/lib", "MUSTER_LISTEN_METRICS_URLS=unix:///srv/open/metrics": "/srv/open", "MUSTER_AUTH_TOKEN=jwt,sign-method=RS256,priv-key=/etc/hosts": "auth-token",
		} {
			m.run("systemctl reset-failed muster")
			m.add("/etc/muster/server.env", setting)
			m.fails("sudo muster server validate", reason)
			m.fails("systemctl restart muster", "failed")
			m.run("systemctl is-failed muster; systemctl show -P StatusText muster | grep " + reason + "; cp good.env /etc/muster/server.env")
		}
		m.add("/etc/muster/server.env", "MUSTER_LOG_OUTPUTS=stderr,relative.log,/var/tmp/member.log")
		m.run("sudo muster server validate; sudo -u muster muster server validate")
		m.add("/etc/muster/server.env", "MUSTER_DNS_UPSTREAM=10.0.0.9")
		m.fails("sudo muster server validate", "MUSTER_DNS_UPSTREAM")
		m.run("systemctl restart muster; journalctl -u muster -p warning > warnings; grep MUSTER_DNS_UPSTREAM warnings; not grep '\"level\":\"info\"' warnings")
		m.run("systemctl reset-failed muster; systemctl restart muster; test $(grep -c 'starting a member' /var/tmp/member.log) = 2")

		m.run("install -d -m 700 -o muster -g muster /var/backups/muster")
		m.add("/etc/muster/backup.env", "MUSTER_BACKUP_TO=/var/backups/muster\nMUSTER_BACKUP_UNENCRYPTED=true\nMUSTER_ENROLL_TOKEN="+m.run("muster ctl token create --for backup 2> /dev/null"))
		m.run("systemctl enable --now muster-backup")
		m.eventually("muster backup status --from /var/backups/muster; getent hosts web.svc.muster.internal")

		m.run("apt-get remove -y muster; systemctl is-system-running; journalctl -n 5 -u muster-agent-drain | grep drained; not pgrep -x muster")
		m.run("apt-get purge -y muster; test ! -e /etc/muster; test ! -e /var/lib/muster; test -n \"$(ls /var/backups/muster)\"")
	})
}

func TestAMemberWithoutAQuorumDoesNotHoldUpTheBoot(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.Ctl("dns", "set", "fixed.muster.internal", "A", "10.0.0.1")
		m.setUp("m2 and m3", "MEMBER_TOKEN", m.Ctl("token", "create", "--for", "member"))
		m.enrollAgent("")
		m.fails("muster ctl endpoint health", "muster ctl enroll")
		m.configureResolver("systemd-resolved")
		m.addEarlyLookup("fixed.muster.internal")
		m.Host("m1").Await("muster ctl member list | grep 'h3.*false'")
		for _, member := range m.Members() {
			member.Kill()
		}
		for _, stop := range []func(){m.shutDown, m.kill} {
			stop()
			m.boot()
			m.run("systemctl is-active muster-agent-drain; systemctl is-active lookup; systemctl status muster | grep 'waiting for a majority'")
		}

		// A rolling restart must stop here.
		m.run("not timeout 8 systemctl restart muster")
		for _, member := range m.Members() {
			member.Launch()
		}
		m.run("systemctl start muster")
		m.Host("m1").Await("muster ctl endpoint health")
	})
}

// oldPackage is shell code that builds old.deb from the last release's files in the directory old.
// Its server.env differs from this release's, and dpkg manages it.
const oldPackage = `groupadd --system muster
	dpkg-deb --raw-extract muster_*.deb package
	cp old/muster package/usr/bin/
	cp old/deploy/systemd/*.service package/usr/lib/systemd/system/
	for script in preinst:preinstall postinst:postinstall prerm:preremove postrm:postremove; do
		cp old/deploy/dist/scripts/${script#*:} package/DEBIAN/${script%:*}
	done
	chmod 755 package/DEBIAN/p*
	for file in server.env dns.env; do
		install -m 640 -g muster old/deploy/systemd/$file package/etc/muster/
		echo /etc/muster/$file
	done > package/DEBIAN/conffiles
	sed -i 's/^Version:.*/Version: 0~old/' package/DEBIAN/control
	rm package/DEBIAN/md5sums
	dpkg-deb -Znone --build package old.deb`

func TestAnUnattendedUpgradeKeepsTheSettingsAndTheUnitsRunning(t *testing.T) {
	withMachine(t, func(m *machine) {
		release, err := os.ReadFile("../../../.ci/last-release")
		must.Do(t, err)
		repository, err := exec.Command("git", "rev-parse", "--show-toplevel").Output()
		must.Do(t, err)
		m.shutDown()
		m.shell("mkdir root/root/old; cp '" + *previous + "' root/root/old/muster; git -C '" + strings.TrimSpace(string(repository)) + "' archive " +
			strings.TrimSpace(string(release)) + " deploy | tar -x -C root/root/old")
		m.boot()
		m.run(oldPackage + "\napt-get install -y ./old.deb")
		m.setUp("m1", "10.0.0.1", hostAddr)
		m.add("/etc/muster/agent.yaml", "drain: {delay: 1s}\nservices: [{name: web, ports: {http: 80}, checks: [{http: /, interval: 1s}]}]")
		m.setUp("h1 and h2", "AGENT_TOKEN", m.run("muster ctl token create --for agent --services web 2> /dev/null"))
		m.run("muster ctl put greeting hello; cp /etc/muster/server.env mine.env")

		before := m.run("systemctl show -P MainPID muster muster-agent")
		m.run("apt-get install -y ./muster_*.deb; test -z \"$(dpkg --audit)\"; cmp mine.env /etc/muster/server.env")
		if after := m.run("systemctl show -P MainPID muster muster-agent"); after != before {
			t.Errorf("the upgrade changed the processes from %q to %q", before, after)
		}
		m.run("systemctl restart muster; systemctl restart muster-agent")
		m.survives(func() {
			m.run("systemctl is-system-running; muster ctl get greeting | grep hello")
			m.eventually("dig @127.0.0.1 -p 8600 +short web.svc.muster.internal | grep " + hostAddr)
		})
	})
}
