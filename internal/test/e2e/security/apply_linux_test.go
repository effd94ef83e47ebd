package security

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func (s adminShell) write(name, text string) {
	s.t.Helper()
	if err := os.WriteFile(s.Path("home/"+name), []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

func (s adminShell) apply(sections, flags string, texts ...string) {
	s.t.Helper()
	s.write("part.yaml", "version: 1\n"+sections+"\nend: true\n")
	s.ctl("apply part.yaml "+flags, texts...)
}

func TestASettingsFileReportsAndRepairsManualChanges(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		s := adminShell{t, p.Host("laptop")}
		s.ctl("role set shop --for app", "exit 0")
		s.enroll("carol", "shop")
		s.Run("muster ctl settings > cluster.yaml")
		s.ctl("apply cluster.yaml --check", "exit 0")
		for _, change := range []string{
			"role grant-permission shop read secret", "role add other", "user grant-role client:carol root",
			"host-group grant fleet --local-role shop", "host-group add other", "service set web --lb rr",
			"dns set db.example.org A 10.0.0.5", "quota remove /shop/",
		} {
			s.ctl(change, "exit 0")
			s.ctl("apply cluster.yaml --check", "exit 10")
			s.ctl("apply cluster.yaml --prune --yes", "Applied 1 change.")
			s.Run("muster ctl settings | cmp - cluster.yaml")
		}

		s.ctl("user grant-role client:carol muster-backup", "exit 0")
		s.ctl("user revoke-role client:carol shop", "exit 0")
		s.apply("holders: {client:anne: root, bob: root}", "--check --prune", "carol may be a backup runner", "exit 10")
		s.ctl("apply cluster.yaml --yes", "Applied 1 change.")

		s.apply("holders: {client:anne: [shop]}", "--yes", "your own root role", "exit 3")
		s.apply("holders: {bob: []}", "--yes --user bob:secret", "your own root role", "exit 3")
		s.apply("holders: {carol: [shop]}", "--prune --yes", "write client:carol", "exit 3")
		s.apply("holders: {agent:h1: [shop]}", "--yes", "its group fleet", "exit 3")
		s.apply("holders: {member:m1: [shop]}", "--yes", "a member cannot have roles", "exit 3")
		s.apply("host-groups: {}", "--prune --yes", "while it has hosts", "exit 1\n")
		s.apply("host-groups: {fleet: {services: db}}", "--yes", "have instances (web)", "exit 1\n")
		s.apply("quotas: {}", "--check --profile ./carol", "root role", "exit 1\n")
		s.Run("muster ctl token create --for client --name eve --role shop > token")
		s.apply("roles: {}\nholders: {}", "--prune --yes", "grants shop to client:eve", "holders (token ", "exit 1\n")
		s.Run(`muster ctl token revoke "$(cat token)"; muster ctl settings | cmp - cluster.yaml`)

		s.apply("roles: {}\nholders: {}", "--prune --yes", "your own roles are never pruned", "Applied 3 changes")
		s.ctl("--user bob:secret get greeting", "permission denied")
		s.ctl("put greeting again", "OK")
		p.Host("m1").Run("muster ctl identity list")
		p.AwaitBackup()

		s.ctl("service set web --dns-ttl 1", "exit 0")
		p.Host("m3").Stop()
		s.Await("muster ctl put greeting hello")
		s.ctl("service set web --dns-ttl 1 --wait=1s", "unchanged", "has not yet reached member m3")
	})
}

func TestTokensGiveNoAccessThatASettingsFileHides(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		s := adminShell{t, p.Host("laptop")}
		s.ctl("role set shop --for app", "exit 0")
		s.Run("muster ctl token create --for client --role shop --uses 9 > token")
		s.ctl("enroll --enroll-file token --name deploy --profile ./job", "exit 0")
		s.Run(`muster ctl token revoke "$(cat token)"; muster ctl settings > cluster.yaml`)
		s.ctl("apply cluster.yaml --check --strict", "exit 0")

		s.Run(`sed -i 's/client:deploy: .*/client:deploy: [root, shop]/' cluster.yaml`)
		s.ctl("apply cluster.yaml --yes", "user grant-role client:deploy root", "exit 0")
		s.ctl("--profile ./job identity list", "exit 1\n")
		s.ctl("apply cluster.yaml --check", "skip holder client:deploy", "exit 10")
		s.ctl("user grant-role client:deploy root", "exit 0")

		s.Run("muster ctl token create --for member > token")
		s.ctl("apply cluster.yaml --check", "full control", "exit 0")
		s.ctl("apply cluster.yaml --check --strict", "full control", "exit 10")
		s.apply("dns: {}", "--check --strict", "full control", "exit 10")
	})
}

func TestAClientLosesNoRequestWhileItsRightsMove(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		s := adminShell{t, p.Host("laptop")}
		s.ctl("user add app:secret", "exit 0")
		// The rights move to another role that the client has, and then to a new one.
		move := func(to, other string) {
			s.apply(fmt.Sprintf(`roles: {%[1]s: {for: app, prefix: shop/, services: web}, %[2]s: {read: docs/}}
host-groups: {fleet: {services: web, local-role: [%[1]s, %[2]s]}}
holders: {client:anne: root, app: [%[1]s, %[2]s]}`, to, other), "--prune --yes", "exit 0")
		}
		move("a", "b")

		cfg := p.Config()
		cfg.Username, cfg.Password = "app", "secret"
		client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), cfg))
		defer client.Close()
		const enqueue = "curl -fsS 127.0.0.1:8521/v1/queues/shop%2Fjobs/items -d item"
		harness.ListenEverywhere(p.Host("h1"))
		p.Host("h1").Await(enqueue)

		moving, stop := context.WithCancel(t.Context())
		var callers sync.WaitGroup
		defer callers.Wait()
		defer stop()
		for _, request := range []func() error{
			func() error { _, err := client.Put(t.Context(), "shop/key", nil); return err },
			func() error { _, err := client.Get(t.Context(), "shop/key"); return err },
			func() error { _, err := p.Host("h1").Try(enqueue); return err },
			func() error {
				_, err := s.Try("curl -fsS --cacert .config/muster/profiles/default/ca.crt -u app:secret -d item " +
					p.Host("m2").URL() + "/v1/queues/shop%2Fjobs/items")
				return err
			},
		} {
			callers.Go(func() {
				for n := 0; moving.Err() == nil; n++ {
					if err := request(); err != nil {
						t.Errorf("request %d: %v", n, err)
						return
					}
				}
			})
		}
		for range 5 {
			move("b", "a")
			move("c", "d")
			move("a", "b")
		}
	})
}

func TestTheAnsibleTaskChangesTheClusterOnlyOnce(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "ansible-playbook")
	cluster.WithProduction(t, func(p *cluster.Production) {
		s := adminShell{t, p.Host("laptop")}
		blocks := strings.Split(string(harness.Must[[]byte](t)(os.ReadFile("../../../../docs/operate/apply.md"))),
			"```yaml\n")
		for i, name := range []string{"cluster.yaml", "task.yaml"} {
			text, _, _ := strings.Cut(blocks[i+1], "```")
			s.write(name, text)
		}
		s.write("play.yaml", "- {hosts: localhost, gather_facts: false, tasks: [import_tasks: task.yaml]}")
		s.ctl("dc name ams1", "exit 0")

		const state = "muster ctl settings; muster ctl auth status; muster ctl get /muster/v1/svc/ --prefix"
		for _, run := range []struct {
			flags, report string
			writes        bool
		}{{"--check", "changed=1", false}, {"", "changed=1", true}, {"", "changed=0", false}} {
			before := s.Run(state)
			out := s.Run("LC_ALL=C.UTF-8 ANSIBLE_REMOTE_TMP=$HOME/tmp ansible-playbook play.yaml " + run.flags)
			if wrote := s.Run(state) != before; wrote != run.writes || !strings.Contains(out, run.report) {
				t.Fatalf("want %+v, but the cluster changed: %t\n%s", run, wrote, out)
			}
		}
		s.ctl("apply cluster.yaml --check", "exit 0")
		p.Host("h2").Await("dig @127.0.0.1 -p 8600 +short db.example.org | grep 10.0.0.5")
	})
}

func TestTheSettingsOfAClusterFromEtcdMatchIt(t *testing.T) {
	slot.Parallel(t)
	m := harness.NewMember(t, "m1")
	run := func(input string, args ...string) string {
		t.Helper()
		r := harness.RunProgram(t, nil, input, harness.Muster, args...)
		if r.Code != 0 {
			t.Fatalf("%s: exit code %d\n%s%s", args, r.Code, r.Stdout, r.Stderr)
		}
		return r.Stdout
	}
	run("", "import", harness.UnpackEtcd(t, "../etcd/testdata/etcd/killed-3.5.36.tar.bz2"),
		"--data-dir="+m.Dir, "--name=m1", "--initial-advertise-peer-urls=http://"+m.Peer)
	m.Start(t)

	ctl := func(input, args string) string {
		return run(input, strings.Fields("ctl --user=root:secret --endpoints="+m.Client+" "+args)...)
	}
	file := ctl("", "settings")
	ctl(file, "apply - --check")
	ctl("", "role delete app")
	ctl(file, "apply - --prune --yes")
	ctl("", "--user=anne:pass put app/9 v9")
	ctl(file, "apply - --check")
}

// A proxy drops the trailer with which a member says that it has listed all quotas.
func TestSettingsHaveAllQuotasOrFailThroughAProxy(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1).Members[0]
	harness.MustCtl(t, m.Client, "quota", "set", "/app/", "--keys=10")
	proxy := harness.StartGRPCProxy(t, "--endpoints", m.Client)
	apply := func(args ...string) harness.Result {
		args = append([]string{"ctl", "--endpoints", proxy, "apply", "-", "--check"}, args...)
		return harness.RunProgram(t, nil,
			"version: 1\nquotas: {/app/: {keys: 10}}\nend: true\n", harness.Muster, args...)
	}
	if r := apply(); r.Code != 0 {
		t.Errorf("without authentication: got %+v", r)
	}

	harness.EnableAuth(t, m, "role add audit --for=auditor", "user add anne:pass", "user grant-role anne audit",
		"user add ben:pass")
	for user, want := range map[string]int{"root:p": 0, "anne:pass": 0, "ben:pass": 1} {
		if r := apply("--user", user); r.Code != want {
			t.Errorf("%s: got %+v, want exit code %d", user, r, want)
		}
	}
}

func TestApplyKnowsItsCallerThroughAProxy(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1).Members[0]
	proxy := harness.StartGRPCProxy(t, "--endpoints", m.Client)
	harness.MustCtl(t, proxy, "settings")

	harness.EnableAuth(t, m, "user add anne:pass")
	harness.MustCtl(t, m.Client, "--user=root:p", "user", "grant-role", "anne", "root")
	r := harness.RunProgram(t, nil, "version: 1\nholders: {anne: []}\nend: true\n",
		harness.Muster, "ctl", "--endpoints", proxy, "--user=anne:pass", "apply", "-", "--yes")
	harness.RequireText(t, r.Stderr, "you would lose your own root role")
}
