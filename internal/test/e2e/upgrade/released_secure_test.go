package upgrade

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/archive/replay/replaytest"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/test/compat"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// secureArchive holds the files of a secure cluster and of a restored one, with their hosts.
const secureArchive = "secure.tar.gz"

// secureSamples lists what a new recording must contain. Add each new kind of file here, and read
// it in TestFilesOfEarlierSecureClustersOpen.
var secureSamples = []string{
	"m1/log/*.wal", "m1/checkpoints/*.db", "m1/checkpoints/*.journal", "m1/starts", "m1/founder", "running/claims", "m1/logins",
	"m1/pki/keyring.json", "m1/pki/member.json", "m1/pki/member.key", "joining/joiner", "restored/checkpoints/*.db",
	"admin/profile.json", "admin/written-by", "runner/identity/profile.json", "archive/*/base/*", "ca.age", "snapshot.db", "app.keys", "pki/*.crl",
	"h1/agent/identity/profile.json", "h1/agent/cluster", "h1/agent/registry.copy.journal", "h1/agent/lease.json.checks",
	"h1/agent/services-dir.json", "h1/agent/consul-checks.json", "h1/agent/consul-services.json",
	"h2/agent/default-user.ticket", "h2/agent/registry.copy.used", "h2/agent/registry.copy.used.journal",
	"h3/agent/registry.copy.retained",
	"m1/lock", "h4/agent/lease.json.checks", "refused/namesake",
	"recovering/restoring", "recovering/before-recovery.db", "recovering/force-new-cluster",
	"pod/data/old-cluster",
	"m1/history/state", "m1/history/access-*.v1.jsonl", "m1/checkpoints/*.authors",
	"h5/agent/foreign-dns", "h5/agent/consul-copies.json", "h5/agent/consul-maintenance.json",
	"pair/p1/lock", "pair/reverted/outdated", "pair/refused/namesake",
	"pod/admin/profile.json", "pod/data.replaced-*/log/*.wal",
	"silent/checkpoints/*.db", "h7/agent/lease.json.checks",
	"settings.yaml", "rollout/log/*.wal", "h8/agent/pod-services.json", "h9/agent/pod-registered",
	"manual/login", "linked/us/log/*.wal", "work/log/*.wal",
	"steered/log/*.wal", "held/us/log/*.wal", "checked/history/incident-*", "h11/agent/lease.json.checks",
	"h12/agent/template-*.*.json", "late/second/history/access-*-*", "late/second/checkpoints/*.authors",
	"apart/wal/data-dir", "unborn/bootstrapping", "forced/before-recovery-1.db", "forced/force-new-cluster",
	"rearmed/force-new-cluster", "blocked/old-cluster", "strict/ca.age", "strict/imported/pki/member.json",
}

// The samples' certificates are issued at this time, and their readers' clocks are set to an hour
// later, so the samples never expire.
var samplesIssued = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// The samples store these addresses, so their tests run in a network namespace.
const (
	secureMember  = "127.0.0.1:2379"
	plainMember   = "127.0.0.1:3379"
	plainIdentity = " --name=plain --initial-advertise-peer-urls=http://127.0.0.1:3380"
	joiningFlags  = "--name=joining --data-dir=joining --listen-client-urls=http://127.0.0.1:5379 --listen-peer-urls=http://127.0.0.1:5380 " +
		"--initial-cluster-state=existing --initial-cluster=plain=http://127.0.0.1:3380,joining=http://127.0.0.1:5380"
	// A long max-stale keeps the agents' files usable however old they become.
	secureAgentConfig = "max-stale: 800000h\nlease-ttl: 1h\nnode: {name: h%[1]d, addr: 10.0.0.%[1]d}\n" +
		"dns-listen: 127.0.0.1:860%[1]d\nhttp-listen: [127.0.0.1:852%[1]d]\nconsul-listen: [127.0.0.1:850%[1]d]\n"
)

// isolated reruns the test in a network namespace, and reports whether this is that second run.
func isolated(t *testing.T) bool {
	t.Helper()
	const variable = "MUSTER_E2E_ISOLATED"
	if os.Getenv(variable) != "" {
		if out, err := exec.Command("ip", "link", "set", "lo", "up").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return true
	}
	prereq.Namespaces(t)
	runInNamespace(t, variable+"=1")
	return false
}

// A secureSite runs programs on the samples. Paths in their arguments are relative to dir.
type secureSite struct {
	*testing.T
	dir     string
	now     time.Time // by the clock of certificates
	started []*harness.Process
}

func (s *secureSite) start(dir, args string) *harness.Process {
	s.Helper()
	env := append(harness.HomeEnv(s.dir), fmt.Sprint(certclock.Variable, "=", time.Until(s.now)))
	s.now = s.now.Add(time.Second) // no program may find a certificate from its future
	p := harness.Start(s.T, program.NewOutput(), filepath.Join(s.dir, dir), env,
		harness.Muster, strings.Fields(args)...)
	s.started = append(s.started, p)
	s.Cleanup(func() {
		if s.Failed() && strings.Contains(args, "--data-dir") && !p.Ended() {
			s.Logf("muster %s:\n%s", args, harness.Tail(p.Log()))
		}
	})
	return p
}

// run runs a command that must succeed and print each of wants.
func (s *secureSite) run(args string, wants ...string) string {
	s.Helper()
	p := s.start("", args)
	if !p.Wait(s.T, time.Minute).Success() {
		s.Fatalf("muster %s:\n%s", args, p.Log())
	}
	harness.RequireText(s.T, p.Log(), wants...)
	return p.Log()
}

func (s *secureSite) admin(args string, wants ...string) string {
	s.Helper()
	return s.run("ctl --profile=./admin "+args, wants...)
}

func (s *secureSite) launchServer(args string) *harness.Process {
	s.Helper()
	const command = "server --dns-listen= --bcrypt-cost=4 --auth-token-ttl=2000000000 "
	return s.start("", command+strings.Join(cluster.FastElections, " ")+" "+args)
}

func (s *secureSite) server(args string) *harness.Process {
	s.Helper()
	p := s.launchServer(args)
	p.Await(s.T, harness.WaitTimeout, cluster.ReadyLine)
	return p
}

func (s *secureSite) plainServer(dir string) *harness.Process {
	return s.server("--listen-client-urls=http://" + plainMember + " --listen-peer-urls=http://127.0.0.1:3380 --data-dir=" + dir + plainIdentity)
}

func (s *secureSite) agent(name, args string) *harness.Process {
	return s.start(name, "agent --config=agent.yaml --data-dir=agent "+args)
}

func (s *secureSite) stop(p *harness.Process) {
	s.Helper()
	p.Signal(s.T, syscall.SIGTERM)
	p.Wait(s.T, harness.WaitTimeout)
}

func (s *secureSite) write(name, content string) {
	s.Helper()
	path := filepath.Join(s.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		s.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		s.Fatal(err)
	}
}

func (s *secureSite) read(name string) string {
	return string(harness.Read(s.T, filepath.Join(s.dir, name)))
}

// replace substitutes text for each match of pattern in a file.
func (s *secureSite) replace(name, pattern, text string) {
	s.Helper()
	s.write(name, regexp.MustCompile(pattern).ReplaceAllLiteralString(s.read(name), text))
}

func (s *secureSite) awaitFile(pattern string) {
	s.Helper()
	harness.Eventually(s.T, pattern+" exists", func() bool {
		return len(harness.Must[[]string](s.T)(filepath.Glob(filepath.Join(s.dir, pattern)))) > 0
	})
}

func (s *secureSite) saveToken(file, args string) {
	s.Helper()
	s.write(file, regexp.MustCompile(`(?m)^\S{40,}$`).FindString(s.admin("token create "+args)))
}

func (s *secureSite) adminTLS() *tls.Config {
	cfg := harness.ProfileTLS(s.T, filepath.Join(s.dir, "admin"))
	cfg.Time = func() time.Time { return samplesIssued.Add(time.Hour) }
	return cfg
}

// publishBesideInbox checks that an entry in a topic's inbox is harmless. A publisher of a release up
// to 0.9.0 left one if it died while it waited for another to publish for it.
func (s *secureSite) publishBesideInbox(cl *clientv3.Client, name string) {
	if n := harness.Get(s.T, cl, name+"/inbox/", clientv3.WithPrefix()).Count; n != 1 {
		s.Fatalf("the inbox of %s has %d entries, want 1", name, n)
	}
	s.run(plainCtl + "topic publish " + name + " first second")
	s.run(plainCtl+"topic subscribe "+name+" --from=oldest --count=2", "first\nsecond\n")
}

// TestRecordReleasedSecureData saves the files that the other recordings lack. It runs only as part
// of `make record-release`.
func TestRecordReleasedSecureData(t *testing.T) {
	if compat.Recording() == "" {
		t.Skip("for releases: make record-release")
	}
	slot.Parallel(t)
	if !isolated(t) {
		return
	}
	s := &secureSite{T: t, dir: t.TempDir(), now: samplesIssued}
	s.recordSecureCluster()
	s.recordRestoredCluster()
	s.recordPair()
	s.recordPod()
	s.recordSilentHosts()
	s.recordPodAgents()
	s.recordRollout()
	s.recordBoundLogin()
	s.recordKeyLink()
	s.recordWork()
	s.recordLevel6Samples()
	for _, command := range []string{"pki init", "pki issue client ben", "pki revoke ben"} {
		s.run(command)
	}
	for _, pattern := range secureSamples {
		s.awaitFile(pattern)
	}
	for _, socket := range harness.Must[[]string](t)(filepath.Glob(filepath.Join(s.dir, "*", "agent", "agent.sock"))) {
		os.Remove(socket)
	}
	if err := pack(filepath.Join(compat.Folder(t), compat.Recording(), secureArchive), s.dir); err != nil {
		t.Fatal(err)
	}
}

func (s *secureSite) recordSecureCluster() {
	t := s.T
	m1 := s.server("--name=m1 --data-dir=m1 --admin-profile=./admin --init=" + secureMember)
	s.saveToken("token", "--for=member")
	m2 := s.server("--name=m2 --data-dir=m2 --enroll-file=token --listen-client-urls=https://127.0.0.1:4379 --listen-peer-urls=https://127.0.0.1:4380")
	id := regexp.MustCompile(`(\w+), started, m2`).FindStringSubmatch(s.admin("member list", "m2"))[1]
	s.recordNamesake()
	s.awaitConfirmedTime()
	harness.Eventually(t, "m2 is removed", func() bool {
		return s.start("", "ctl --profile=./admin member remove "+id).Wait(t, harness.WaitTimeout).Success()
	})
	m2.Kill()
	os.RemoveAll(filepath.Join(s.dir, "m2"))
	s.admin("pki rotate --skip-lagging --grace=1s")
	for _, command := range []string{
		"role add all", "role grant-permission all readwrite / --prefix", "role grant-permission all readwrite jobs/ --prefix",
		"user add " + readerLogin, "user grant-role anne all",
		"quota set /app/ --keys=100", "put /app/a 1 --user=" + readerLogin,
	} {
		s.admin(command)
	}

	key, recipient := replaytest.NewKey(t)
	s.write("age.key", string(harness.Read(t, key)))
	s.saveToken("token", "--for=backup")
	runner := s.start("", "backup run --data-dir=runner --enroll-file=token --name=b1 --to=archive --interval=200ms --recipient="+recipient)
	s.saveToken("token", "--for=agent --services=* --uses=2")
	s.write("h1/agent.yaml", fmt.Sprintf(secureAgentConfig, 1)+"services-dir: services\n")
	s.write("h1/services/web.yaml", "name: web\nports: {http: 80}\nchecks: [{ttl: 800000h}]\n")
	h1 := s.agent("h1", "--enroll-file=../token")
	s.write("h2/password", "secret")
	s.write("h2/agent.yaml", fmt.Sprintf(secureAgentConfig, 2)+"follow: used\npin: [web, late]\ndefault-user: anne\ndefault-password-file: password\n")
	h2 := s.agent("h2", "--enroll-file=../token")
	s.awaitFile("h1/agent/registry.copy")
	s.awaitFile("h2/agent/registry.copy.used")
	harness.MustRequest(t, readerLogin, "PUT",
		"127.0.0.1:8521/v1/agent/services/h1-web/checks/ttl", `{"status": "passing"}`)
	harness.MustRequest(t, readerLogin, "PUT", "127.0.0.1:8501/v1/agent/check/register",
		`{"Name": "disk", "TTL": "800000h", "Status": "passing"}`)
	// The agents have written their base files, so this service is only in their journals.
	harness.MustRequest(t, readerLogin, "PUT", "127.0.0.1:8501/v1/agent/service/register",
		`{"Name": "late", "Port": 81, "Meta": {"team": "shop"}}`)
	var session struct{ ID string }
	err := json.Unmarshal([]byte(harness.MustRequest(t, "", "PUT", "127.0.0.1:8502/v1/session/create",
		`{"Name": "leader", "TTL": "1h"}`)), &session)
	if err != nil {
		t.Fatal(err)
	}
	harness.MustRequest(t, "", "PUT", "127.0.0.1:8502/v1/kv/jobs/leader?acquire="+session.ID, "mine")
	for _, journal := range []string{"h1/agent/registry.copy.journal", "h2/agent/registry.copy.used.journal"} {
		s.awaitFile(journal)
		harness.Eventually(t, journal+" has the service", func() bool {
			return strings.Contains(s.read(journal), "h1-late") || strings.Contains(s.read(journal), "/late/")
		})
	}
	h1.Kill() // a clean stop would merge the journals
	h2.Kill()
	s.recordMovingHost()
	s.recordFleet()
	s.recordLevel5Samples()
	s.recordSettingsFile()

	browser := s.adminTLS()
	browser.Certificates = nil
	s.write("login", harness.AskConsole(t, browser, "https://"+secureMember+"/v3/auth/authenticate", "",
		`{"name": "anne", "password": "secret"}`).Token)
	s.admin("pki export ca.age --recipient=" + recipient)
	s.admin("export /app/ -o app.keys")
	s.admin("snapshot save snapshot.db")
	s.awaitFile("archive/*/base/*")
	s.stop(runner)
	s.stop(m1)
}

// recordRestoredCluster leaves a restored member that has never started, an agent that has seen the
// restore, and a member that is still joining.
func (s *secureSite) recordRestoredCluster() {
	t := s.T
	m := s.plainServer("plain")
	s.run(plainCtl + "put crowd/a 1") // the interrupted recovery must keep it
	s.run("ctl --endpoints=" + plainMember + " snapshot save plain.db")

	registerAt(t, "", &harness.Member{Client: plainMember}, "lost", "10.0.0.9", "1h")
	s.write("h3/agent.yaml", fmt.Sprintf(secureAgentConfig, 3)+"endpoints: ["+plainMember+"]\n")
	h3 := s.agent("h3", "")
	harness.AwaitAddresses(t, "127.0.0.1:8603", "lost.svc.muster.internal", "10.0.0.9")
	s.stop(m)
	for _, dir := range []string{"restored", "running"} {
		s.run("ctl snapshot restore plain.db --data-dir=" + dir + plainIdentity)
	}
	m = s.plainServer("running")
	s.awaitFile("h3/agent/registry.copy.retained")
	s.stop(h3)

	// A broken link in place of the log stops this host just after it has claimed its member ID.
	s.run("ctl --endpoints=" + plainMember + " member add joining --learner --peer-urls=http://127.0.0.1:5380")
	if err := errors.Join(os.Mkdir(filepath.Join(s.dir, "joining"), 0o700), os.Symlink("missing", filepath.Join(s.dir, "joining", "log"))); err != nil {
		t.Fatal(err)
	}
	s.start("", "server --dns-listen= "+joiningFlags).Wait(t, harness.WaitTimeout)
	s.stop(m)
	s.recordUnfinishedRecovery("running")
	for _, name := range []string{"plain", "plain.db", "token", "joining/log"} {
		os.RemoveAll(filepath.Join(s.dir, name))
	}
}

func TestFilesOfEarlierSecureClustersOpen(t *testing.T) {
	slot.Parallel(t)
	if !isolated(t) {
		return
	}
	archives := harness.Must[[]string](t)(filepath.Glob(filepath.Join(compat.Folder(t), "*", secureArchive)))
	if len(archives) == 0 {
		t.Fatal("no release has a " + secureArchive)
	}
	for _, archive := range archives {
		release := filepath.Base(filepath.Dir(archive))
		t.Run(release, func(t *testing.T) {
			s := &secureSite{T: t, dir: t.TempDir(), now: samplesIssued.Add(time.Hour)}
			if err := unpack(archive, s.dir); err != nil {
				t.Fatal(err)
			}
			s.openOffline()
			if hasLevel6(release) {
				s.openLevel6Samples()
			}
			s.openSecureCluster(release)
			if hasLevel5(release) {
				s.openPair()
				s.openPod()
				s.openSilentHosts(release)
			}
			if hasRollouts(release) {
				s.openSettingsFile()
				s.openPodAgents(release)
				s.openRollout(release)
			}
			if hasAuditors(release) {
				s.admin("settings", "for: auditor")
				s.openBoundLogin()
				s.openKeyLink()
			}
			if hasSuccessors(release) {
				s.openWork()
			}
			s.openRestoredCluster(release)
			s.requireNothingDiscarded()
		})
	}
}

// hasLevel5 reports whether a release with a secureArchive is later than 0.4.0 and 0.5.0.
func hasLevel5(release string) bool { return release != "d00787f" && release != "26490a0" }

// hasRollouts reports whether a release with a secureArchive is later than 0.6.0.
func hasRollouts(release string) bool { return hasLevel5(release) && release != "3364262" }

// hasAuditors reports whether a release with a secureArchive is later than 0.7.0.
func hasAuditors(release string) bool { return hasRollouts(release) && release != "f36195b" }

// hasSuccessors reports whether a release with a secureArchive is later than 0.8.0.
func hasSuccessors(release string) bool { return hasAuditors(release) && release != "25d697b" }

// hasInbox reports whether a release with a secureArchive is 0.9.0 or earlier.
func hasInbox(release string) bool { return !hasSuccessors(release) || release == "8d532dd" }

// hasLevel6 reports whether a release with a secureArchive is later than 0.9.0.
func hasLevel6(release string) bool { return !hasInbox(release) }

// openOffline reads the files that need no running member.
func (s *secureSite) openOffline() {
	s.run("backup verify --from=archive --identity=age.key")
	s.run("ctl snapshot restore snapshot.db --data-dir=drill --name=m1 --initial-advertise-peer-urls=https://127.0.0.1:2380")
	s.run("pki import ca.age --data-dir=drill --identity=age.key")
	s.run("pki list", "ben", "revoked")
}

func (s *secureSite) openSecureCluster(release string) {
	t := s.T
	// No member runs yet, so these answers come from the agents' files.
	s.agent("h1", "")
	s.agent("h2", "")
	for _, server := range []string{"127.0.0.1:8601", "127.0.0.1:8602"} {
		harness.AwaitAddresses(t, server, "web.svc.muster.internal", "10.0.0.1")
		harness.AwaitAddresses(t, server, "late.svc.muster.internal", "10.0.0.1")
	}

	s.server("--data-dir=m1 --history-retention=800000h")
	if release != "d00787f" { // 0.4.0
		s.openLevel4Samples()
	}
	if hasLevel5(release) {
		s.openLevel5Samples()
		s.openMovingHost()
	}
	s.admin("identity list", "h1", "b1", "admin")
	s.admin("quota list", "/app/")
	s.admin("explain key /app/a", "anne") // only the journal knows the writer
	s.admin("import app.keys --prefix=/copy/ --yes")
	s.admin("get /copy/a", "/copy/a\n1\n")
	browser := s.adminTLS()
	browser.Certificates = nil
	me := harness.AskConsole(t, browser, "https://"+secureMember+"/v1/inspect/whoami", s.read("login"), "")
	if me.User != "anne" {
		t.Errorf("the saved login: got %+v", me)
	}
	h := harness.DialWithCert(t, &harness.Member{Client: secureMember},
		s.adminTLS()).HostRecord(t, "h1")
	if !slices.Contains(h.Services, "web") {
		t.Errorf("the record %s: got %+v", hostrecord.HostKey("h1"), h)
	}
	status := s.admin("get --prefix --print-value-only " + backupstatus.RecordPrefix)
	if r, err := backupstatus.Decode([]byte(strings.TrimSpace(status))); err != nil || !strings.HasSuffix(r.Destination, "archive") {
		t.Errorf("the backup's status %s: got %+v, %v", status, r, err)
	}
	for url, want := range map[string]string{
		"127.0.0.1:8501/v1/agent/checks":                `"disk"`,
		"127.0.0.1:8502/v1/health/service/late?passing": `"team":"shop"`,
		"127.0.0.1:8502/v1/session/list":                `"leader"`,
		"127.0.0.1:8502/v1/kv/jobs/leader":              `"Session"`,
	} {
		harness.Eventually(t, url+" has "+want, func() bool {
			_, got := harness.RequestAs(t, readerLogin, "GET", url, "")
			return strings.Contains(got, want)
		})
	}
	for _, name := range []string{"h1", "h2"} {
		harness.Eventually(t, name+" is ready", func() bool {
			return s.start("", "agent status --ready --data-dir "+name+"/agent").Wait(t, harness.WaitTimeout).Success()
		})
	}
	s.requireTicketAccepted()

	revision := regexp.MustCompile(`"Revision" : (\d+)`).FindStringSubmatch(s.admin("put /app/b 2 -w fields", "Revision"))[1]
	recipient := regexp.MustCompile(`(?m)^AGE-SECRET-KEY\S+`).FindString(s.read("age.key"))
	s.start("", "backup run --data-dir=runner --name=b1 --to=archive --interval=200ms --recipient="+
		harness.Must[*age.X25519Identity](t)(age.ParseX25519Identity(recipient)).Recipient().String())
	harness.Eventually(t, "the runner continues its archive", func() bool {
		return s.start("", "backup restore --from=archive --identity=age.key --snapshot=continued.db --at="+
			revision).Wait(t, harness.WaitTimeout).Success()
	})
}

// requireTicketAccepted checks that h2 logs in as its default user with the saved ticket.
func (s *secureSite) requireTicketAccepted() {
	harness.MustRequest(s.T, "", "GET", "127.0.0.1:8502/v1/kv/jobs/leader", "")

	client := http.Client{Transport: &http.Transport{TLSClientConfig: s.adminTLS(), DisableKeepAlives: true}}
	r, err := client.Get("https://" + secureMember + "/metrics")
	if err != nil {
		s.Fatal(err)
	}
	defer r.Body.Close()

	accepted := regexp.MustCompile(`\nmuster_server_login_tickets_accepted_total [1-9]`)
	if !accepted.Match(harness.Must[[]byte](s.T)(io.ReadAll(r.Body))) {
		s.Error("the member has accepted no login ticket")
	}
}

func (s *secureSite) openRestoredCluster(release string) {
	t := s.T
	// Retained instances expire by the real clock, so their time is moved to the present.
	s.replace("h3/agent/registry.copy.retained", `"since":"[^"]+"`, `"since":"`+time.Now().Format(time.RFC3339)+`"`)
	s.agent("h3", "")
	harness.AwaitAddresses(t, "127.0.0.1:8603", "lost.svc.muster.internal", "10.0.0.9")

	m := s.plainServer("running")
	harness.AwaitAddresses(t, "127.0.0.1:8603", "unknown.svc.muster.internal")
	// The member admits only the host that has the name in its file of claims.
	s.stop(s.server(joiningFlags))
	s.stop(m)

	s.plainServer("restored")
	cl := harness.Connect(t, plainMember)
	if hasInbox(release) {
		s.publishBesideInbox(cl, "news")
	}
	if hasInbox(release) && hasAuditors(release) {
		s.publishBesideInbox(cl, "digest") // an entry of version 2
	}
}

// requireNothingDiscarded fails if a program has carried on without one of its files.
func (s *secureSite) requireNothingDiscarded() {
	complaint := regexp.MustCompile(`.*(cannot (read|load|decode) |unusable|damaged|unknown (format )?version).*`)
	for _, p := range s.started {
		// An agent's status says this until the agent has connected. It is not about a file.
		log := strings.ReplaceAll(p.Log(), "cannot read from the cluster", "")
		if line := complaint.FindString(log); line != "" {
			s.Errorf("%v: %s", p.Cmd.Args[1:], line)
		}
	}
	err := fs.WalkDir(os.DirFS(s.dir), ".", func(path string, _ fs.DirEntry, _ error) error {
		if complaint.MatchString(path) {
			s.Errorf("a file was set aside as %s", path)
		}
		return nil
	})
	if err != nil {
		s.Error(err)
	}
}
