package hosts

import (
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

const consulConfig = `server = true
bootstrap = true
bind_addr = "` + hostAddr + `"
data_dir = "/opt/consul"
disable_update_check = true
performance { raft_multiplier = 1 }`

func TestConsulKeepsItsPortThroughReboots(t *testing.T) {
	withMachine(t, func(m *machine) {
		m.install()
		m.startWeb()
		m.shell("cp '" + prereq.Installed(t, "consul/bin/consul") + "' root/usr/bin")
		m.add("/etc/consul.d/consul.hcl", consulConfig)
		// At each boot, the agent finds the port free. Consul gets no second attempt.
		m.addUnit("consul", "[Unit]\nWants=network-online.target\nAfter=network-online.target muster-agent.service\n"+
			"[Service]\nExecStart=/usr/bin/consul agent -config-dir /etc/consul.d")
		m.eventually("consul services register -name web -port 8090")
		m.enrollAgent("consul-listen: 127.0.0.1:8501\ndrain: {delay: 0s}")
		m.add("/etc/systemd/system/muster-copy.service",
			m.block("docs/operate/from-consul.md", "Copy each host's registrations", 2))
		m.run("systemctl enable --now muster-copy")

		m.survives(func() {
			m.eventually("dig @127.0.0.1 -p 8600 +short consul.service.consul | grep " + hostAddr)
			m.awaitAnswer("web", hostAddr)
			m.run("consul maint -enable")
			m.awaitAnswer("web", "")
			m.run("consul maint -disable")
			m.awaitAnswer("web", hostAddr)
		})

		m.run("systemctl disable --now consul; muster agent status | grep 'claim.*--dns-listen 127.0.0.1:8600'")
		m.add("/etc/muster/agent.yaml", "dns-listen: 127.0.0.1:8600")
		m.run("systemctl restart muster-agent")
		m.configureResolver("systemd-resolved")
		m.resolvesDuringShutdown("h2.node.muster.internal")
	})
}
