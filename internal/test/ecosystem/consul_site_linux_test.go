package ecosystem

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// A siteHost has Consul's agent, an instance each of web and api, and a client of both services. Its
// shell functions are in testdata/consul/site.sh.
type siteHost struct {
	*cluster.Host
	guide map[string]string
}

func (h siteHost) run(code string) string { return h.Run(". ./site.sh; " + code) }
func (h siteHost) await(code string)      { h.Await(". ./site.sh; " + code) }

func addSiteHost(t *testing.T, p *cluster.Production, name, addr string) siteHost {
	t.Helper()
	guide := migrationSteps(t, "h1", name, "10.0.0.7", addr, "/opt/consul", "/var/lib/consul")
	h := siteHost{p.AddHost(name, addr), guide}
	functions, err := os.ReadFile("testdata/consul/site.sh")
	if err != nil {
		t.Fatal(err)
	}
	home := h.Path("home")
	write(t, home, "site.sh", fmt.Sprintf("NAME=%s ADDR=%s\n%s", name, addr, functions))
	write(t, home, "web.json", strings.ReplaceAll(codeBlockIn(t, "operate/from-consul.md", "json"), "10.0.0.7", addr))
	h.run(fmt.Sprintf("ln -s %q %q %q; set_up", findConsul(t), prereq.Program(t, "dnsmasq"), h.Path("bin")))

	t.Cleanup(func() {
		if t.Failed() {
			t.Log(name, h.run("tail -n 12 *.log"))
		}
	})
	return h
}

// restartAgent starts the guide's agent with the given addresses for Consul's API.
func (h siteHost) restartAgent(listen string) {
	h.Stop()
	command := strings.Replace(h.guide["start-agent"], "127.0.0.1:8501", listen, 1)
	h.SetUnit("exec "+command, "muster agent status --data-dir agent")
	h.Start()
}

func (h siteHost) startCopying() {
	h.run("start copy " + h.guide["keep-copying"])
	h.await("grep 'up to date' copy.log")
}

// moveLookups forwards the host's lookups to a port, once the guide allows that.
func (h siteHost) moveLookups(port string) {
	h.await(h.guide["compare"])
	h.run("forward_to " + port + "; more_requests")
}

func (h siteHost) retireConsul() {
	h.run(h.guide["copy-once"] + "; stop consul")
	h.restartAgent("127.0.0.1:8501,http://127.0.0.1:8500")
	h.await("grep 'copying has ended' copy.log")
	h.await("beat")
	h.run("more_requests")
}

func TestAConsulSiteWithACLsMovesToProduction(t *testing.T) {
	requireAll(t)
	prereq.Programs(t, "curl", "dig", "jq", "python3")
	cluster.WithProduction(t, func(p *cluster.Production) {
		// The fixture's own instance of web is not part of the site.
		p.Host("h1").Run("muster agent drain --data-dir /var/lib/muster-agent")
		p.Host("h1").Stop()
		server, client := addSiteHost(t, p, "h3", "10.0.0.7"), addSiteHost(t, p, "h4", "10.0.0.8")
		hosts := []siteHost{client, server}
		server.await("as_root consul kv put app/greeting hello")
		server.await("create_tokens")
		for _, h := range hosts {
			h.await("register_web")
			h.await("start_api")
		}
		for _, h := range hosts {
			h.await("request")
			h.run("start client keep_requesting")
		}

		admin := p.Ctl("token", "create", "--for", "client", "--name", "operator", "--role", "root")
		server.run("muster ctl enroll --enroll-file - <<< " + admin)
		server.run(server.guide["prepare"] + "; cp token /mnt; as_root " + server.guide["copy-keys"])
		for _, h := range hosts {
			h.run("cp /mnt/token .")
			h.restartAgent("127.0.0.1:8501")
			h.startCopying()
		}
		server.run("if " + server.guide["compare"] + " > differences; then false; fi; grep 'db.*only in' differences")
		server.run("MUSTER_HTTP_TOKEN=bob:secret " + server.guide["copy-external"])
		for _, h := range hosts {
			h.moveLookups("8601")
		}

		t.Log("Consul restarts")
		for _, h := range hosts {
			h.run("stop consul")
			h.await("grep 'Consul does not answer' copy.log")
			h.run("more_requests; start_consul")
			h.await(h.guide["compare"])
		}
		// Consul's server refuses tokens while it starts, and its clients cache the refusal.
		client.await(client.guide["compare"])

		t.Log("one host retires Consul, and goes back")
		client.retireConsul()
		client.restartAgent("127.0.0.1:8501")
		client.run("start_consul")
		client.startCopying()
		client.moveLookups("8600")
		client.moveLookups("8601")

		server.run("as_root consul kv put app/greeting goodbye")
		if locks := server.run("export CONSUL_HTTP_TOKEN=root; " + server.guide["list-locks"]); locks != "" {
			t.Fatalf("these keys are locked: %s", locks)
		}
		server.run("as_root " + server.guide["copy-keys-again"])
		for _, h := range hosts {
			h.retireConsul()
		}
		for _, h := range hosts {
			h.Run("consul kv get app/greeting | grep goodbye; consul lock app/lock true")
			h.run("more_requests; stop_requesting")
			t.Log(h.Name, h.run("sort client.log | uniq -c; ! grep -vx arrived client.log"))
		}

		for _, subject := range []string{"", "-service web-1"} {
			client.Run("consul maint -enable " + subject)
			server.await(`[ "$(resolve web)" = 10.0.0.7 ]`)
			client.Run("consul maint -disable " + subject)
			server.await("request")
		}
	})
}
