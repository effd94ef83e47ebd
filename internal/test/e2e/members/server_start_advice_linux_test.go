package members

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// serveWith replaces the member on h by one that the given command line starts.
func serveWith(h *cluster.Host, command string) {
	h.Stop()
	h.SetUnit("exec "+command, "")
	h.Start()
}

// refusedStart returns the error of a start that must fail.
func refusedStart(t *testing.T, h *cluster.Host, command string) string {
	t.Helper()
	h.Stop()
	_, err := h.Try(command)
	if err == nil {
		t.Fatalf("%s succeeded", command)
	}
	return cluster.LastLine(err.Error())
}

func requireGreeting(t *testing.T, h *cluster.Host, flags string) {
	t.Helper()
	if got := h.Await("muster ctl get greeting --print-value-only " + flags); got != "hello\n" {
		t.Fatalf("the key holds %q, want hello", got)
	}
}

func TestAMemberThatIsStartedAsAdvisedKeepsItsData(t *testing.T) {
	slot.Parallel(t)
	cluster.WithNetwork(t, "", func(p *cluster.Production) {
		m := p.AddHost("m1", "10.0.0.1")
		serveWith(m, "muster server --init 10.0.0.1")
		m.Run(`muster ctl put greeting hello; muster ctl snapshot save copy.db
			echo open sesame > passphrase; muster ctl pki export ca.age --passphrase-file passphrase`)
		m.Stop()

		// It was restored without a name, and the advised --name must not choose another directory.
		m.Run(`mv default.muster lost; muster ctl snapshot restore copy.db --data-dir default.muster
			muster pki import ca.age --data-dir default.muster --passphrase-file passphrase`)
		advice := refusedStart(t, m, "muster server")
		serveWith(m, paste.Command(t, advice, "muster server", "NAME", "m1", "ADDRESS", m.Addr))
		requireGreeting(t, m, "")
		if strings.Contains(m.Log(), "admin profile is missing") {
			t.Errorf("a needless warning:\n%s", m.Log())
		}

		// Its saved settings are damaged.
		m.Stop()
		m.Run("echo > default.muster/pki/member.json")
		advice = refusedStart(t, m, "muster server")
		m.Run("rm default.muster/pki/member.json")
		serveWith(m, paste.Command(t, advice, "muster server", "NAME", "m1", "ADDRESS", m.Addr))
		requireGreeting(t, m, "")

		// The only admin profile is lost.
		m.Run("rm -r .config/muster")
		serveWith(m, "muster server")
		serveWith(m, paste.Command(t, m.Log(), "--new-admin-profile"))
		requireGreeting(t, m, "")
		m.Run("muster ctl user list")

		// The machine has a new address.
		m.Run("ip address del 10.0.0.1/16 dev eth0; ip address add 10.0.0.9/16 dev eth0")
		advice = refusedStart(t, m, "muster server")
		serveWith(m, paste.Command(t, advice, "muster server", "ADDRESS", "10.0.0.9"))
		requireGreeting(t, m, "")
	})
}

func TestAdviceMendsACopiedOrMovedMember(t *testing.T) {
	slot.Parallel(t)
	cluster.WithNetwork(t, "", func(p *cluster.Production) {
		m1, m2, m3 := p.AddHost("m1", "10.0.0.1"), p.AddHost("m2", "10.0.0.2"), p.AddHost("m3", "10.0.0.3")
		const dir = `"it's data"`
		serveWith(m1, "muster server --init 10.0.0.1 --data-dir "+dir)
		m1.Run("muster ctl put greeting hello; muster ctl token create --for member > /mnt/token")
		m2.Run("cp /mnt/token .")
		join, _, _ := strings.Cut(paste.Command(t, awaitNextSteps(t, m1), "muster server --enroll-file"), "#")
		serveWith(m2, join)
		m2.Stop()
		m3.Run("cp -a " + m2.Path("home") + "/" + dir + " .")
		m2.Start()

		// The copy is taken for a member that has moved, which the original's answer disproves.
		advice := refusedStart(t, m3, "muster server --data-dir "+dir)
		advice = refusedStart(t, m3, paste.Command(t, advice, "muster server", "ADDRESS", m3.Addr))
		m1.Run(paste.Command(t, advice, "muster ctl token create") + " > /mnt/token")
		m3.Run("mv " + dir + " aside")
		serveWith(m3, paste.Command(t, advice, "muster server", "NAME", "m3", "FILE", "/mnt/token"))
		requireGreeting(t, m1, "--endpoints "+m3.URL())

		m3.Run("ip address del 10.0.0.3/16 dev eth0; ip address add 10.0.0.9/16 dev eth0")
		advice = refusedStart(t, m3, "muster server --data-dir "+dir)
		serveWith(m3, paste.Command(t, advice, "muster server", "ADDRESS", "10.0.0.9"))
		update, _, _ := strings.Cut(paste.Command(t, m3.Log(), "muster ctl member update"), `"`)
		m1.Await(update)
		m1.Await("muster ctl member list | grep -F 'm3, https://10.0.0.9:2380, https://10.0.0.9:2379'")
		requireGreeting(t, m1, "--endpoints https://10.0.0.9:2379")
	})
}

// awaitNextSteps returns the output of a member that has created a cluster.
func awaitNextSteps(t *testing.T, h *cluster.Host) string {
	t.Helper()
	cluster.Eventually(t, harness.WaitTimeout, harness.WaitTimeout/1000, "the next steps", func() bool {
		return strings.Contains(h.Log(), "Add a host")
	})
	return h.Log()
}

func TestACopyOfASingleMemberWarnsOfTheOriginal(t *testing.T) {
	slot.Parallel(t)
	original, twin := harness.StartCluster(t, 1).Members[0], cluster.NewServer(t, harness.Muster, "127.0.0.1", "m0")
	harness.Put(t, harness.Connect(t, original.Client), "k", "v")
	original.Stop(t)
	if err := os.CopyFS(twin.Dir, os.DirFS(original.Dir)); err != nil {
		t.Fatal(err)
	}
	original.Start(t)

	twin.Start(t)
	twin.Await(t, harness.WaitTimeout, "separate clusters")
}

func TestAdviceReturnsRootsFilesToTheMembersUser(t *testing.T) {
	slot.Parallel(t)
	prereq.Root(t) // to run as another user
	prereq.Programs(t, "setpriv")
	sh := paste.NewShell(t, harness.Muster)
	sh.Run(t, `chmod 755 . ..; cp "$(command -v muster)" .; install -d -o 65534 'the data'; mkdir -m 755 other`)
	const asUser = "setpriv --reuid 65534 --regid 65534 --clear-groups "
	client := cluster.FreeAddr(t)
	server := "./muster server --dns-listen= --listen-client-urls http://" + client +
		" --listen-peer-urls http://" + cluster.FreeAddr(t) + " --data-dir "
	serve := func(prefix, ctl string) (log, out string) {
		d := sh.Start(t, prefix+server+"'the data'")
		d.Await(t, harness.WaitTimeout, cluster.ReadyLine)
		out = sh.Run(t, "muster ctl --endpoints "+client+" "+ctl)
		d.Terminate(t, harness.WaitTimeout)
		return d.Log(), out
	}

	serve(asUser, "put greeting hello")
	log, _ := serve("", "put other 1")
	advice, _ := sh.Try(t, asUser+server+"'the data'")
	chown := paste.Command(t, advice, "chown")
	if warned := paste.Command(t, log, "chown"); warned != chown {
		t.Errorf("root was advised %q, and the user %q", warned, chown)
	}
	sh.Run(t, chown)
	if _, got := serve(asUser, "get greeting --print-value-only"); got != "hello\n" {
		t.Errorf("the key holds %q, want hello", got)
	}

	// Neither another user's member nor a directory without a member must change its owner.
	for command, want := range map[string]string{
		strings.ReplaceAll(asUser, "65534", "4321") + server + "'the data'": "who owns its data directory",
		asUser + server + filepath.Join(sh.Dir, "other"):                    "set --data-dir",
	} {
		out, err := sh.Try(t, command)
		if err == nil || !strings.Contains(out, want) || strings.Contains(out, "chown") {
			t.Errorf("%s: %v, want %q:\n%s", command, err, want, out)
		}
	}
}
