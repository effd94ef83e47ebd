package services

import (
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestASidecarListsOnlyAnAddressThatAcceptsConnections(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3", "dig", "curl")
	cluster.WithNetwork(t, "", func(p *cluster.Production) {
		h := p.AddHost("h1", "10.0.0.31")
		h.Run("muster server --data-dir member > /dev/null 2>&1 &")
		h.Await("muster ctl put up yes")
		serve := func(port, addr string) string { return "python3 -m http.server " + port + " --bind " + addr }
		start := func(name, port, command string) {
			h.Run("muster registrar run --data-dir " + name + " --name " + name + " --addr " + h.Addr +
				" --port " + port + " -- " + command + " > /dev/null 2>&1 &")
		}
		isListed := func(name string) string {
			return "dig @127.0.0.1 -p 8600 +short " + name + ".svc.muster.internal | grep -x " + h.Addr
		}
		awaitRefusal := func(name, listener string) {
			h.Await("muster ctl service show " + name + " | grep 'listens on " + listener + ", but'")
			h.Await("! " + isListed(name))
		}

		h.Run("ip addr add 10.9.0.1/32 dev lo")
		start("loopback", "8001", serve("8001", "127.0.0.1"))
		start("other", "8002", serve("8002", "10.9.0.1"))
		start("wildcard", "8003", serve("8003", "0.0.0.0"))
		start("detached", "8005", "sh -c 'setsid -f "+serve("8005", "127.0.0.1")+"; exec sleep 600'")
		awaitRefusal("detached", "127.0.0.1:8005")
		awaitRefusal("loopback", "127.0.0.1:8001")
		awaitRefusal("other", "10.9.0.1:8002")
		h.Await(isListed("wildcard"))

		// Neither a debugger's port nor a detached helper's stands for the registered one.
		start("debugged", "8004", "sh -c 'setsid -f "+serve("9101", "0.0.0.0")+"; exec "+serve("9229", "127.0.0.1")+"'")
		h.Await("curl -fs 127.0.0.1:9229 && curl -fs 127.0.0.1:9101")

		// Another program on the registered address stands for a proxy.
		h.Run(serve("8001", h.Addr) + " > /dev/null 2>&1 & echo $! > proxy")
		h.Await(isListed("loopback"))
		h.Run("kill $(cat proxy)")
		awaitRefusal("loopback", "127.0.0.1:8001")

		h.Await("muster ctl service show debugged | grep 'STARTING.*nothing listens on port 8004'")

		h.Run("echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet")
		h.Await(isListed("loopback"))
		h.Await(isListed("debugged"))
	})
}
