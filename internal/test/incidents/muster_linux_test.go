package incidents

import (
	"fmt"
	"strings"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// muster is a secure cluster with enrolled agents. The admin profile is on m1.
type muster struct{ site *site }

const agentDataDir = " --data-dir /var/lib/muster-agent"

func (m muster) serviceName() string { return "web.svc.muster.internal" }

func (m muster) m1() *cluster.Host { return m.site.network.Host("m1") }

// ctl runs `muster ctl` as the administrator until it succeeds.
func (m muster) ctl(args string) string {
	return strings.TrimSpace(m.m1().Await("muster ctl " + args))
}

func (m muster) startServers() {
	m1 := m.m1()
	m1.Configure("MUSTER_INIT=" + m1.Addr)
	m1.Start()
	m.joinMembers()
}

func (m muster) joinMembers() {
	for _, h := range m.site.servers[1:] {
		h.Configure("MUSTER_ENROLL_TOKEN=" + m.ctl("token create --for member --name "+h.Name))
		h.Start()
	}
	m.ctl(`member list | grep -c 'started.*false$' | grep -x 3`) // none is still a learner
}

func (m muster) startClientHost() {
	h := m.site.client
	m.site.write(h, "/etc/muster/agent.yaml", fmt.Sprintf(`dns-listen: 127.0.0.1:53
templates: [{source: /etc/nginx/upstream.tmpl, dest: /etc/nginx/upstream.conf, command: %s}]`, reloadNginx))
	m.enroll(h)
	m.enrollBalancer()
}

// enrollBalancer gives the client host the profile that the balancer uses.
func (m muster) enrollBalancer() {
	h := m.site.client
	m.ctl("role add lookup")
	m.ctl("role grant-permission lookup read /muster/ --prefix")
	h.Run("muster ctl enroll --enroll-file - <<< " + m.ctl("token create --for client --name balancer --role lookup"))
}

func (m muster) startHost(h *host) {
	m.site.startApp(h)
	m.defineServices(h, "/health")
	m.enroll(h)
}

func (m muster) enroll(h *host) {
	h.Configure("MUSTER_ENROLL_TOKEN=" + m.ctl("token create --for agent"))
	h.Start()
}

func (m muster) defineServices(h *host, checkPath string) {
	list := fmt.Sprintf("{name: web, ports: {http: 8080}, checks: [{http: %s, interval: %v}]}", checkPath, checkInterval)
	for i := 1; i < *services; i++ {
		list += fmt.Sprintf(", {name: other%d, ports: {http: %d}}", i, 9000+i)
	}
	m.site.write(h, "/etc/muster/agent.yaml", "services: ["+list+"]")
}

func (m muster) deployCheck(h *host, path string) {
	m.defineServices(h, path)
	h.Run("muster agent reload" + agentDataDir)
}

func (m muster) protectService() { m.ctl("service set web --protect-threshold 0.01") }

func (m muster) drain(h *host)  { m.ctl("node drain --wait " + h.Name) }
func (m muster) resume(h *host) { m.ctl("node resume " + h.Name) }

func (m muster) shutDown(h *host) {
	h.Run("muster agent drain --wait" + agentDataDir)
	h.Stop()
}

func (m muster) finishBoot(h *host) { h.Start() }

func (m muster) leader() *host {
	return m.site.serverIn(m.ctl(`endpoint status --cluster | grep ', true, false, '`))
}

func (m muster) rotateCAs() { m.m1().Run("muster ctl pki rotate --again") }

func (m muster) backUp() {
	m.m1().Run("echo 'open sesame' > passphrase")
	m.ctl("pki export ca.age --passphrase-file passphrase")
	m.ctl("snapshot save backup.db")
}

func (m muster) restore() {
	for _, h := range m.site.servers {
		h.Stop()
	}
	for _, h := range m.site.servers {
		h.Run("rm -r /etc/muster/server.env " + cluster.DataDir)
	}
	m1 := m.m1()
	m1.Run(fmt.Sprintf(`muster ctl snapshot restore backup.db --name m1 --data-dir %[1]s --initial-advertise-peer-urls https://%[2]s:2380
		muster pki import ca.age --data-dir %[1]s --passphrase-file passphrase`, cluster.DataDir, m1.Addr))
	m1.Start()
	m.joinMembers()
}
