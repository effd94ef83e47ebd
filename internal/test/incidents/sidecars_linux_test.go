package incidents

import (
	"fmt"
	"strings"
)

// sidecars is a secure cluster without agents. Each application runs under `muster registrar run`,
// and the clients ask the members. It supports only the incidents in the list containers.
type sidecars struct{ muster }

// resolvingNginx looks the service up in DNS, because no agent renders a list of servers.
const resolvingNginx = `daemon off; user root root; pid /etc/nginx/pid; events {}
http { access_log off; resolver %s;
  server { listen 127.0.0.1:80; location / { set $web %s; proxy_pass http://$web:8080; } } }`

func (c sidecars) startServers() {
	for _, h := range c.site.servers {
		h.Configure("MUSTER_DNS_LISTEN=" + h.Addr + ":53")
	}
	c.muster.startServers()
}

func (c sidecars) startClientHost() {
	var members []string
	for _, h := range c.site.servers {
		members = append(members, h.Addr)
	}

	h := c.site.client
	c.site.write(h, "/etc/resolv.conf", "nameserver "+strings.Join(members, "\nnameserver "))
	c.site.write(h, "/etc/nginx/nginx.conf", fmt.Sprintf(resolvingNginx, strings.Join(members, " "), c.serviceName()))
	h.Run(reloadNginx)
	c.enrollBalancer()
}

// startHost makes a container the host's unit. The sidecar is its PID 1, so killing the unit also
// kills the application.
func (c sidecars) startHost(h *host) {
	c.site.write(h, "/home/token", c.ctl("token create --for agent"))
	h.SetUnit(fmt.Sprintf("exec unshare --pid --mount-proc --kill-child muster registrar run "+
		"--data-dir /var/lib/muster-registrar --enroll-file token --name web --port http=8080 "+
		"--check http:/health --check-interval %v -- %s", checkInterval, c.site.selfCommand("application")), appIsUp)
	h.Start()
}
