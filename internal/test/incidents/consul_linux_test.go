package incidents

import (
	"fmt"
	"os"
	"time"
)

// consul is a Consul cluster without TLS and ACLs, with consul-template on the client host.
type consul struct {
	site     *site
	dnsCache bool
}

// consulDrainDelay is how long a drain waits, because Consul cannot tell when its clients have
// received one. It equals the TTL of Muster's DNS answers, for which Muster's drain waits.
const consulDrainDelay = 5 * time.Second

func (c consul) serviceName() string { return "web.service.consul" }

// install makes Consul the host's unit.
func (c consul) install(h *host, settings string) {
	c.site.write(h, "/etc/consul/agent.hcl", fmt.Sprintf(`data_dir = "/var/lib/consul"
bind_addr = %q
retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
disable_update_check = true
%s`, h.Addr, settings))
	c.site.check(os.Symlink(*consulBinary, h.Path("bin/consul")))
	h.SetUnit("exec consul agent -config-dir /etc/consul", "curl -fsS http://127.0.0.1:8500/v1/catalog/node/"+h.Name+" | grep Address")
}

func (c consul) startServers() {
	for _, h := range c.site.servers {
		c.install(h, "server = true\nbootstrap_expect = 3")
		h.Launch()
	}
	for _, h := range c.site.servers {
		h.Start()
	}
}

func (c consul) startClientHost() {
	h := c.site.client
	c.install(h, fmt.Sprintf("ports { dns = 53 }\ndns_config { use_cache = %t }", c.dnsCache))
	h.Start()
	c.site.spawn(h, "exec consul-template -template '/etc/nginx/upstream.tmpl:/etc/nginx/upstream.conf:"+reloadNginx+"'")
}

func (c consul) startHost(h *host) {
	c.site.startApp(h)
	c.install(h, "")
	c.defineServices(h, "/health")
	h.Start()
}

func (c consul) defineServices(h *host, checkPath string) {
	list := fmt.Sprintf(`{"name": "web", "port": 8080, "check": {"http": "http://%s:8080%s", "interval": "%v"}}`, h.Addr, checkPath, checkInterval)
	for i := 1; i < *services; i++ {
		list += fmt.Sprintf(`, {"name": "other%d", "port": %d}`, i, 9000+i)
	}
	c.site.write(h, "/etc/consul/services.json", `{"services": [`+list+"]}")
}

func (c consul) deployCheck(h *host, path string) {
	c.defineServices(h, path)
	h.Run("consul reload")
}

func (c consul) drain(h *host) {
	h.Run("consul maint -enable")
	time.Sleep(consulDrainDelay)
}

func (c consul) resume(h *host) { h.Run("consul maint -disable") }

func (c consul) shutDown(h *host) {
	c.drain(h)
	c.site.stop(h)
}

func (c consul) finishBoot(h *host) {
	h.Start()
	c.resume(h)
}

func (c consul) leader() *host {
	return c.site.serverIn(c.site.client.Await("curl -fsS http://127.0.0.1:8500/v1/status/leader | grep :"))
}

func (c consul) backUp()  { c.site.servers[0].Run("consul snapshot save backup.snap") }
func (c consul) restore() { c.site.servers[0].Run("consul snapshot restore backup.snap") }
