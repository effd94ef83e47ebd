package security

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// backUp saves a cluster of one member, and returns a function that restores it to that state.
func backUp(t *testing.T, c *harness.ManagedCluster) (restore func()) {
	t.Helper()
	m, sh := c.Members[0], c.AdminShell(t)
	sh.Run(t, "muster ctl snapshot save copy.db")
	return func() {
		t.Helper()
		m.Stop(t)
		sh.Run(t, "mv "+m.Dir+" lost && muster ctl snapshot restore copy.db --data-dir "+m.Dir+
			" --name "+m.Name+" --initial-advertise-peer-urls "+m.URL(m.Peer)+" && cp -a lost/pki "+m.Dir)
		c.Launch(t, m, append(harness.ListenFlags(m), "--init="+m.Client)...)
		harness.AwaitPrinted(t, sh, "muster ctl put restored yes", "OK")
	}
}

func TestEnrollingAgainAsToldAfterARestoreKeepsTheRights(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	sh := c.AdminShell(t)
	c.Run(t, "role add conf --for viewer --prefix conf/", "host-group add shop --services web", "put conf/colour blue")
	restore := backUp(t, c)

	hosts := map[string]harness.EnrolledHost{}
	for node, rights := range map[string]string{"h1": "--group=shop", "h2": "--services=web,*.test --role=conf"} {
		hosts[node] = harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: "+node+"\n")
		hosts[node].Run(t, nil, "--enroll-file", c.TokenFile(t, strings.Fields("--for=agent "+rights)...))
	}
	profiles := map[string]string{"ann": "ann", "billing": `"./the app's"`}
	for name, profile := range profiles {
		sh.Run(t, "muster ctl token create --for client --role conf --name "+name+
			" | muster ctl enroll --enroll-file - --profile "+profile)
	}
	rights := func() (list []string) {
		for line := range strings.Lines(c.Ctl(t, "identity", "list")) {
			user, _, _ := strings.Cut(line, ",")
			for field := range strings.SplitSeq(strings.TrimSpace(line), ", ") {
				if name, _, _ := strings.Cut(field, "="); name == "group" || name == "services" || name == "roles" {
					list = append(list, user+" "+field)
				}
			}
		}
		return list
	}
	before := strings.Join(rights(), "\n")
	harness.WantText(t, before, "agent:h1 group=shop",
		"agent:h2 roles=conf services=web,*.test", "client:ann roles=conf")

	restore()
	for node, h := range hosts {
		h.Terminate(t, harness.WaitTimeout)
		h.Run(t, nil)
		h.AwaitStatus(t, "last known rights")
		sh.Run(t, paste.Command(t, h.Control(t, "status"), "muster ctl token create")+" > "+node)
		h.Terminate(t, harness.WaitTimeout)
		h.Launch(t, nil, "--enroll-file", filepath.Join(sh.Dir, node))
		h.Await(t, harness.WaitTimeout, "enrolled with the new token")
	}
	for _, profile := range profiles {
		get := "muster ctl get conf/colour --profile " + profile
		refusal, _ := sh.Try(t, get)
		sh.Run(t, paste.Command(t, refusal, "muster ctl token create")+" > token")
		sh.Run(t, paste.Command(t, refusal, "muster ctl enroll", "FILE", "token"))
		harness.WantText(t, sh.Run(t, get), "blue")
	}

	if after := strings.Join(rights(), "\n"); after != before {
		t.Errorf("got the rights\n%s\nwant\n%s", after, before)
	}
}

func TestALinkEnrollsAgainAsToldAfterARestore(t *testing.T) {
	slot.Parallel(t)
	for _, side := range []string{"source", "local"} {
		t.Run(side, func(t *testing.T) {
			slot.Parallel(t)
			us, eu := harness.StartManaged(t, 1), harness.StartManaged(t, 1)
			us.Run(t, "dc name us")
			restored := map[string]*harness.ManagedCluster{"source": eu, "local": us}[side]
			restore := backUp(t, restored)

			sh := restored.AdminShell(t)
			for file, token := range map[string]string{
				"source": eu.Token(t, "--for=link", "--dc=us", "--keys=/config/"),
				"local":  us.Token(t, "--for=link", "--dc=eu", "--writer", "--keys=/eu/"),
			} {
				if err := os.WriteFile(filepath.Join(sh.Dir, file), []byte(token), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			const command = "muster link eu --keys /config/=/eu/ --enroll-file local --from-enroll-file source"
			replicates := func(value string) {
				t.Helper()
				eu.Ctl(t, "put", "/config/limit", value)
				harness.AwaitPrinted(t, us.AdminShell(t), "muster ctl get /eu/limit", value)
			}
			link := sh.Start(t, command)
			replicates("before")

			restore()
			advice := regexp.MustCompile(`.* --keys /\w+/', and add --keys for any other prefix.*`)
			harness.Eventually(t, "the link names a remedy", func() bool { return advice.MatchString(link.Log()) })
			create := paste.Command(t, advice.FindString(link.Log()), "muster ctl token create")
			link.Kill()
			sh.Run(t, create+" > "+side)
			sh.Start(t, command)
			replicates("after")
		})
	}
}

func TestARefusedDrainNamesARoleThatMayDrain(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "curl")
	c := harness.StartManaged(t, 1)
	sh := c.AdminShell(t)
	harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: h1\n").Run(t, nil, "--enroll-file",
		c.TokenFile(t, "--for=agent"))
	sh.Run(t, "muster ctl role add on-call --for metrics && muster ctl token create --for client --role on-call"+
		" | muster ctl enroll --enroll-file - --profile ./ann")

	m := c.Members[0]
	drain := "curl -sS --noproxy '*' --cacert ann/ca.crt --cert ann/client.crt --key ann/client.key -X PUT " +
		m.URL(m.Client) + "/v1/services/web/instances/h1-web/drain"
	refusal := harness.AwaitPrinted(t, sh, drain, "permission denied")
	sh.Run(t, paste.Command(t, strings.TrimSuffix(refusal, "\"}\n"), "muster ctl role set", "ROLE", "on-call"))
	harness.AwaitPrinted(t, sh, drain, `"state":"drain"`)
}
