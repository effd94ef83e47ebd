package agent

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// requireCtlRefuses checks that a command of `muster ctl` fails with an error that contains want.
func requireCtlRefuses(t *testing.T, c *harness.ManagedCluster, command, want string) {
	t.Helper()
	if r := c.TryCtl(t, strings.Fields(command)...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
		t.Errorf("%s: got exit code %d and %s\nwant %q", command, r.Code, r.Stderr, want)
	}
}

func TestOneCommandChangesTheRightsOfAGroup(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Run(t, "role add conf --for viewer --prefix conf/", "put conf/colour blue", "host-group add shop --services web")
	// The lease lasts so long that only a notice from the cluster can explain a prompt change.
	const config = "node-addr: 10.0.0.7\nlease-ttl: 1h\nservices: [{name: web, ports: {http: 80}}, {name: pay, ports: {http: 81}}]\ntemplates: [{source: in, dest: out}]\n"
	const payName = "pay.svc.muster.internal"
	old := c.TokenFile(t, "--for=agent", "--services=web,db", "--uses=9")
	hosts := map[string]harness.EnrolledHost{}
	for node, token := range map[string]string{"h1": c.TokenFile(t, "--for=agent", "--group=shop"), "h2": old} {
		h := harness.NewEnrolledHost(t, config)
		h.Write(t, "in", `{{key "conf/colour"}}`)
		h.Run(t, nil, "--enroll-file", token, "--node-name", node)
		harness.AwaitAddresses(t, h.DNS, node+"-web.web.default.svc.muster.internal", "10.0.0.7")
		hosts[node] = h
	}
	hosts["h1"].AwaitStatus(t, "'muster ctl host-group grant shop --services pay'")
	harness.WantText(t, c.TryCtl(t, "host-group", "join", "shop", "--token",
		strings.TrimSpace(string(harness.Read(t, old)))).Stderr, "hosts have lost services=db")
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "shop, hosts=2, services=web")

	c.Run(t, "host-group grant shop --services pay --role conf")
	for node, h := range hosts {
		harness.AwaitAddresses(t, h.DNS, node+"-pay.pay.default.svc.muster.internal", "10.0.0.7")
		harness.Eventually(t, "the template has the key", func() bool { return h.Rendered() == "blue" })
		h.AwaitStatus(t, "services: pay,web;")
	}

	requireCtlRefuses(t, c, "host-group withdraw shop --services pya", "does not have services=pya")
	c.Run(t, "host-group withdraw shop --services pay --role conf", "put conf/colour red")
	for node, h := range hosts {
		harness.AwaitAddresses(t, h.DNS, payName)
		h.AwaitStatus(t, "may not read")
		harness.AwaitAddresses(t, h.DNS, node+"-web.web.default.svc.muster.internal", "10.0.0.7")
		if got := h.Rendered(); got != "blue" {
			t.Errorf("%s has rendered %q without the role", node, got)
		}
	}

	// A token for one host's name keeps it in its group.
	harness.WantText(t, c.Ctl(t, "token", "create", "--for=agent", "--name=h1", "-w", "json"), `"group":"shop"`)
	// A host that has joined another group does not move with its token.
	c.Run(t, "host-group add other", "host-group add third")
	c.Run(t, "host-group join other h2 --force", "host-group join third --token "+string(harness.Read(t, old)))
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "other, hosts=1", "third, hosts=0")
	for command, want := range map[string]string{
		"host-group delete shop":                               "is in the group shop",
		"host-group add shop --services db":                    "exists",
		"host-group grant shpo --services db":                  "does not exist",
		"host-group grant shop --local-role root":              "cannot be local roles",
		"host-group grant shop --local-role muster-backup":     "cannot be local roles",
		"host-group join shop h9":                              "is not enrolled",
		"token create --for agent --group shop --services pay": "cannot be used with",
		"token create --for member --ephemeral":                "need --for agent",
	} {
		requireCtlRefuses(t, c, command, want)
	}
}

func TestJoiningAGroupNeedsForceToWithdrawARunningService(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	token := c.TokenFile(t, "--for=agent", "--services=*")
	h := harness.NewEnrolledHost(t, "node-addr: 10.0.0.7\nservices: [{name: web, ports: {http: 80}}]\n")
	h.Run(t, nil, "--enroll-file", token, "--node-name", "h1")
	const name = "web.svc.muster.internal"
	harness.AwaitAddresses(t, h.DNS, name, "10.0.0.7")
	c.Run(t, "host-group add shop --services db", "host-group add idle")

	requireCtlRefuses(t, c, "host-group join shop --token "+string(harness.Read(t, token)),
		"services that have instances: web")
	refusal := c.TryCtl(t, "host-group", "join", "shop", "h1").Stderr
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "shop, hosts=0")
	_, remedy, _ := strings.Cut(refusal, "keep them with: muster ctl ")
	c.Run(t, remedy, "host-group join shop h1")
	harness.AwaitAddresses(t, h.DNS, name, "10.0.0.7")

	requireCtlRefuses(t, c, "host-group join idle h1", "add --force")
	c.Run(t, "host-group join idle h1 --force")
	harness.AwaitAddresses(t, h.DNS, name)
}

func TestASecondTokenForANameBuildsOnTheFirst(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: h1\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent", "--services=web"))
	c.Run(t, "role add conf", "token create --for agent --name h1 --services web,pay")
	harness.WantText(t, c.Ctl(t, "token", "create", "--for=agent", "--name=h1", "--role=conf", "-w", "json"),
		`"roles":["conf"],"services":["pay","web"]`)
}

func TestATokenForAnUnknownNameDoesNotEscapeConfinement(t *testing.T) {
	slot.Parallel(t)
	const unknown, remedy = "token create --for agent --name h9", "--group GROUP or --services"
	c := harness.StartManaged(t, 1)
	c.Run(t, unknown, "host-group add shop --services web")
	requireCtlRefuses(t, c, unknown, remedy)
	c.Run(t, unknown+" --group shop", unknown+" --services *.*")

	c = harness.StartManaged(t, 1)
	h := harness.NewEnrolledHost(t, harness.HostWithWeb+"node-name: h1\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent", "--services=web"))
	requireCtlRefuses(t, c, unknown, remedy)
	c.Run(t, "token create --for agent --name h1")
}

func TestRolesForTheUsualPurposes(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Run(t, "role add shop --for app --services web", "role add support --for viewer",
		"role add scraper --for metrics", "put other/k v")
	h := harness.NewEnrolledHost(t, "node-addr: 10.0.0.7\n")
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent"))
	requests := [][3]string{
		{"GET", h.HTTP + "/v1/services", ""},
		{"GET", h.Consul + "/v1/catalog/services", ""},
		{"GET", h.Consul + "/v1/kv/other/k", ""},
		{"PUT", h.Consul + "/v1/kv/shop/k", "v"},
		{"POST", h.HTTP + "/v1/queues/shop%2Fjobs/items", "job"},
		{"PUT", h.HTTP + "/v1/agent/services/web", `{"ports": {"http": 80}}`},
		{"PUT", h.HTTP + "/v1/agent/services/db", `{"ports": {"sql": 5432}}`},
	}
	for role, want := range map[string]string{"shop": "yynyyyn", "support": "yyynnnn", "scraper": "yynnnnn"} {
		c.Run(t, "user add "+role+":secret", "user grant-role "+role+" "+role)
		for i, r := range requests {
			code, body := harness.RequestAs(t, role+":secret", r[0], r[1], r[2])
			if want[i] == 'y' && code >= 300 || want[i] == 'n' && code != http.StatusForbidden {
				t.Errorf("%s: %s %s: got %d %s, want allowed = %c", role, r[0], r[1], code, body, want[i])
			}
		}
	}
	requireCtlRefuses(t, c, "role add wide --for app --prefix /", "includes /muster/")
}

func TestRevokingAPersonListsTheirTokens(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Ctl(t, "enroll", "--profile=anne", "--enroll-file", c.TokenFile(t, "--for=client", "--name=anne", "--role=root"))
	c.Run(t, "user add bob:secret", "user grant-role bob root")
	for as, revoke := range map[string]string{"--profile=anne": "identity revoke client:anne", "--user=bob:secret": "user delete bob"} {
		token := harness.Must[enroll.Token](t)(enroll.ParseToken(c.Token(t, as, "--for=client", "--role=root")))
		harness.WantText(t, c.TryCtl(t, strings.Fields(revoke)...).Stderr,
			token.ID+", client, -, revoked", "roles=root")
	}
}

func TestRevokingOneselfListsTheEndedTokens(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Ctl(t, "enroll", "--profile=ben", "--enroll-file", c.TokenFile(t, "--for=client", "--name=ben", "--role=root"))
	token := harness.Must[enroll.Token](t)(enroll.ParseToken(c.Token(t, "--profile=ben", "--for=client", "--name=ben")))
	r := c.TryCtl(t, "--profile=ben", "identity", "revoke", "client:ben", "--force")
	harness.WantText(t, r.Stderr, "Revoked these tokens", token.ID+", client, ben, revoked")
}

func TestRemovingAMemberListsTheTokensOfItsAdministrator(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs a second loopback address")
	}
	slot.Parallel(t)
	c, secret := harness.NewManaged(t), filepath.Join(t.TempDir(), "join-token")
	if err := os.WriteFile(secret, []byte("0123456789abcdef"), 0o600); err != nil {
		t.Fatal(err)
	}
	first, second := c.NewMember(t), c.NewMember(t)
	second.Peer = strings.Replace(second.Peer, "127.0.0.1", "127.0.0.2", 1) // both listen on the join port
	_, port, _ := strings.Cut(harness.NewMember(t, "unused").Peer, ":")
	for m, profile := range map[*harness.Member]string{first: c.Profile("default"), second: c.Profile("second")} {
		c.Launch(t, m, append(harness.ListenFlags(m), "--join-enroll", "--join-token-file="+secret, "--join-port="+port,
			"--admin-profile="+profile, "--initial-advertise-peer-urls="+m.URL(m.Peer),
			"--join="+first.URL(first.Peer)+","+second.URL(second.Peer))...)
	}
	var members string
	harness.Eventually(t, "two voters", func() bool {
		members = c.TryCtl(t, "--profile=second", "member", "list").Stdout
		return strings.Count(members, "false") == 2
	})
	ends := harness.Must[enroll.Token](t)(enroll.ParseToken(c.Token(t, "--profile=second", "--for=member")))
	stays := harness.Must[enroll.Token](t)(enroll.ParseToken(c.Token(t, "--profile=second", "--for=agent", "--uses=9")))
	id := regexp.MustCompile(`(\w+), started, ` + second.Name + ",").FindStringSubmatch(members)[1]
	var r harness.Result
	harness.Eventually(t, "the removal", func() bool { // the cluster refuses it at first, as "unhealthy"
		r = c.TryCtl(t, "member", "remove", id)
		return r.Code == 0
	})
	harness.WantText(t, r.Stderr, "client:admin-on-"+second.Name, ends.ID+", member, -, revoked",
		stays.ID+", agent, -, active")
}

func TestCtlWithoutAProfileSaysHowToGetOne(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartManaged(t, 1).Members[0]
	for _, endpoint := range []string{m.Client, m.URL(m.Client)} {
		for _, command := range []string{"endpoint health", "doctor", "get k"} {
			r := harness.RunProgram(t, harness.HomeEnv(t.TempDir()), "", harness.Muster,
				strings.Fields("ctl --command-timeout=500ms --endpoints="+endpoint+" "+command)...)
			if r.Code == 0 || !strings.Contains(r.Stderr, "'muster ctl enroll --enroll-file FILE'") ||
				strings.Contains(r.Stdout+r.Stderr, "unhealthy") {
				t.Errorf("%s at %s: exit code %d\n%s%s", command, endpoint, r.Code, r.Stdout, r.Stderr)
			}
		}
	}
}

func TestGrantsToUnixUsersAreShownAndGuarded(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartManaged(t, 1)
	c.Run(t, "role add jobs --for app", "host-group add fleet --local-role jobs", "host-group add idle --services web",
		"host-group grant fleet --services web,pay --unix-user www",
		"host-group grant fleet --local-role jobs --unix-user 4000")
	h := harness.NewEnrolledHost(t, harness.HostWithWeb)
	h.Run(t, nil, "--enroll-file", c.TokenFile(t, "--for=agent", "--group=fleet"), "--node-name=h1")
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7")

	const www, jobs = "unix-user=www(services=pay,web)", "unix-user=4000(local-roles=jobs)"
	harness.WantText(t, c.TryCtl(t, "host-group", "withdraw", "fleet", "--local-role=jobs").Stderr, "4000 keeps")
	harness.WantText(t, c.Ctl(t, "host-group", "set", "fleet"), "unchanged")
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "services=pay,web "+jobs+" "+www)
	harness.WantText(t, c.Ctl(t, "role", "holders", "jobs"), "group, fleet, "+jobs, "agent:h1, "+jobs)
	harness.WantText(t, c.Ctl(t, "role", "holders"), www)

	dump := c.Ctl(t, "settings")
	harness.WantText(t, dump,
		"    unix-users:\n      \"4000\": {local-role: [jobs]}\n      www: {services: [pay, web]}\n")
	c.Ctl(t, "apply", "--check", harness.WriteFile(t, "dump.yaml", dump))
	apply := func(sections string) string {
		return "apply --yes " + harness.WriteFile(t, "settings.yaml", "version: 1\n"+sections+"\nend: true\n")
	}

	// A Unix user may have registered this instance, or left the one of web with the agent.
	c.Run(t, `put /muster/v1/inst/default/pay/x {"node":"h1"}`)
	for command, want := range map[string]string{
		apply("host-groups: {fleet: {services: [web, pay]}}"):            "services that have instances (pay, web)",
		apply("host-groups: {fleet: {unix-users: {a: {role: jobs}}}}"):   "role",
		apply("host-groups: {fleet: {unix-users: {a: {services: ''}}}}"): "is empty",
		apply("host-groups: {fleet: {unix-users: {65534: {}}}}"):         "never admit",
		apply("roles: {}") + " --prune":                                  "has holders (group fleet)",

		"role delete jobs":        "fleet --local-role jobs --unix-user 4000",
		"host-group join idle h1": "grant idle --services pay,web --unix-user www",
		"host-group grant fleet --local-role root --unix-user www": "cannot be local roles",
		"host-group grant fleet --role jobs --unix-user www":       "use --local-role",
		"host-group grant fleet --services db --unix-user=":        "is empty",
		"host-group grant fleet --services db --unix-user a,b":     "cannot be the name of a Unix user",
		"host-group grant fleet --services db --unix-user nobody":  "never admit",
		"host-group withdraw fleet --unix-user ww":                 "no grant for the Unix user ww",
		"host-group withdraw fleet --services db --unix-user www":  "does not have",
	} {
		requireCtlRefuses(t, c, command, want)
	}

	c.Run(t, "host-group withdraw fleet --services pay", "host-group withdraw fleet --unix-user 4000")
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "services=web unix-user=www(services=web)\n")
	c.Run(t, apply("host-groups: {fleet: {services: web, unix-users: {db: {services: db}}}}")+" --force")
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "services=db,web unix-user=db(services=db)\n")
	c.Run(t, apply("host-groups: {fleet: {services: web, unix-users: {db: {services: [db, mail]}}}}"))
	const once = "default/web unix-user=db services=default/db,default/mail"
	c.AwaitOutput(t, func(out string) bool { return strings.Contains(out, once) }, "history", "--kind=access")
	c.Run(t, "host-group grant fleet --local-role jobs --unix-user db",
		apply("roles: {}\nhost-groups: {fleet: {services: web}}")+" --prune")
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "hosts=1, services=web\n")
}
