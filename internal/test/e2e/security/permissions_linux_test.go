package security

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// An AdminShell runs commands on the laptop of the production fixture.
type adminShell struct {
	t *testing.T
	*cluster.Host
}

// ctl runs `muster ctl`, and requires the texts in what it prints. That ends with "exit" and the status.
func (s adminShell) ctl(args string, texts ...string) {
	s.t.Helper()
	out := s.Run("set +e; muster ctl " + args + " 2>&1; echo exit $?")
	for _, text := range texts {
		if !strings.Contains(out, text) {
			s.t.Fatalf("muster ctl %s printed\n%s\nwant %q", args, out, text)
		}
	}
}

func (s adminShell) enroll(name, role string) {
	s.Run("muster ctl token create --for client --name " + name + " --role " + role + " > token")
	s.Run("muster ctl enroll --enroll-file token --profile ./" + name)
}

func TestRightsAreDeclaredGrantedAndWithdrawn(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		s := adminShell{t, p.Host("laptop")}
		const readSecret, narrow = "--profile ./carol get secrets/db", "role set support --for viewer --prefix docs/"
		s.ctl("put secrets/db hunter2", "OK")
		s.ctl("role set support --for viewer", "Role support created")
		s.enroll("carol", "support")
		s.ctl("role add support --for viewer --prefix docs/", "read all keys", "client:carol", narrow, "exit 1")
		s.ctl(narrow+" --dry-run", "would be updated", "- read all keys")
		s.ctl(readSecret, "hunter2")
		s.ctl(narrow, "Role support updated")
		s.ctl(readSecret, "permission denied")
		s.ctl(narrow+" -w json", `"changed":false`)

		s.ctl("host-group set fleet --services db", "have instances: web", "exit 1")
		s.ctl("host-group set fleet --services web,db --role support", "+ role support")
		s.ctl("host-group set fleet --services db,web --role support", "unchanged")
		s.ctl("role holders support", "identity, client:carol", "group, fleet", "agent:h1, roles=support, group=fleet")
		s.ctl("user grant-role agent:h1 root", "host group fleet", "exit 1")
		s.ctl("host-group set fleet --role support --force", "- service web")
		p.Host("h2").Await(`test -z "$(dig @127.0.0.1 -p 8600 +short web.svc.muster.internal)"`)

		s.ctl("role delete support", "client:carol", "group, fleet")
		s.ctl("role set support --read secrets/", "created")
		s.ctl("user grant-role client:carol support", "exit 0")
		s.ctl(readSecret, "hunter2")
		s.ctl("user revoke-role client:carol support", "exit 0")
		s.ctl(readSecret, "permission denied")

		s.ctl("user grant-role client:carol root", "exit 0")
		s.ctl("user revoke-role client:carol root", "pki rotate")
		s.ctl("identity revoke client:carol", "identity revoke client:admin", "pki rotate")
		s.Await("muster ctl doctor | grep 'export of the CA keys.*client:carol'")
		s.enroll("dave", "root")
		s.enroll("dave", "support")
		s.Await("muster ctl doctor | grep 'export of the CA keys.*client:dave'")
		s.ctl("user revoke-role bob root", "exit 0")
		s.ctl("user revoke-role client:admin root", "exit 0")
		s.ctl("user revoke-role client:anne root", "last administrator", "exit 1")

		s.ctl("service set web --dns-ttl 30", "exit 0")
		s.Run(`muster ctl export /muster/v1/svc/ -o policies; sed -i 's/"dns_ttl":30/"dns_ttl":"45s"/' policies`)
		s.ctl("import policies --yes", "is not a valid record")
		s.Run(`sed -i 's/"dns_ttl":"45s"/"dns_tll":45/' policies`)
		s.ctl("import policies --yes", `unknown field "dns_tll"`)
		s.Run(`sed -i 's/"dns_tll"/"dns_ttl":30,&/' policies`)
		s.ctl("import policies", "check their spelling")
		s.ctl("get /muster/v1/svc/default/web", `"dns_ttl":30`)
	})
}

func TestAFleetsTokenIsReinstatedAfterItsExpiryAndARecovery(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		s, m1 := adminShell{t, p.Host("laptop")}, p.Host("m1")
		token := p.Ctl("token", "create", "--for=agent", "--group=fleet", "--ephemeral", "--uses=100", "--ttl=1s")
		s.Await("muster ctl doctor | grep 'token .* expired'")
		s.ctl("token reinstate --ttl 90d "+token, "active")

		s.Await("muster ctl --endpoints " + m1.URL() + " put caught up")
		for _, m := range p.Members() {
			m.Kill()
		}
		m1.Run("muster ctl cluster recover --data-dir " + cluster.DataDir)
		m1.Start()
		s.Await("muster ctl doctor | grep 'was suspended'")
		h := p.AddHost("h3", "10.0.0.13")
		h.SetUnit("MUSTER_ENROLL_TOKEN="+token+" exec muster agent --data-dir a",
			"muster agent status --ready --data-dir a")
		h.Launch()
		harness.Eventually(t, "the host is refused", func() bool {
			return strings.Contains(h.Log(), "token reinstate")
		})
		h.Kill()

		s.ctl("token reinstate "+token, "later revocations are unknown", "active")
		h.Start()
		s.ctl("token revoke "+token, "exit 0")
		s.ctl("token reinstate "+token, "was revoked", "exit 1")
	})
}

func TestAProfileKeepsTheAddressThroughWhichItEnrolled(t *testing.T) {
	slot.Parallel(t)
	cluster.WithNetwork(t, "", func(p *cluster.Production) {
		m := p.AddHost("m1", "10.0.0.1")
		m.Configure("MUSTER_INIT=10.0.0.1", "MUSTER_LISTEN_CLIENT_URLS="+m.URL(),
			"MUSTER_ADVERTISE_CLIENT_URLS=https://10.0.0.1:9")
		m.Start()
		m.Run("muster ctl token create --for client --role root --endpoints " + m.URL() + " > token")
		m.Run("muster ctl enroll --enroll-file token --profile ./anne --endpoints " + m.URL())
		m.Run("muster ctl --profile ./anne profile renew; muster ctl --profile ./anne put a b")
	})
}
