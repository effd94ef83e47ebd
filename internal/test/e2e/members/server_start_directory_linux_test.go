package members

import (
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAdviceLeadsBackToARestoredDirectory(t *testing.T) {
	slot.Parallel(t)
	cluster.WithNetwork(t, "", func(p *cluster.Production) {
		m := p.AddHost("m1", "10.0.0.1")
		serveWith(m, "muster server --init 10.0.0.1")
		m.Run(`muster ctl put greeting hello; muster ctl snapshot save copy.db
			echo open sesame > passphrase; muster ctl pki export ca.age --passphrase-file passphrase`)
		m.Stop()
		restored := m.Run(`mv default.muster lost
			muster ctl snapshot restore copy.db --name m1 --initial-advertise-peer-urls https://10.0.0.1:2380 2>&1`)
		imported := m.Run("muster pki import ca.age --data-dir m1.muster --passphrase-file passphrase 2>&1")
		start := paste.Command(t, imported, "muster server")
		if other := paste.Command(t, restored, "muster server"); other != start {
			t.Errorf("the restore advises %q, and the import %q", other, start)
		}

		advice := refusedStart(t, m, "muster server --init 10.0.0.1")
		harness.WantText(t, advice, "--data-dir "+m.Path("home/m1.muster"), "belongs to an existing cluster")

		serveWith(m, start+" --init 10.0.0.1")
		requireGreeting(t, m, "")
	})
}

func TestAMemberTakesItsProfileBackFromACopy(t *testing.T) {
	slot.Parallel(t)
	cluster.WithNetwork(t, "", func(p *cluster.Production) {
		m, other := p.AddHost("m1", "10.0.0.1"), p.AddHost("m2", "10.0.0.2")
		serveWith(m, "muster server --init 10.0.0.1")
		m.Run("muster ctl put greeting hello")
		m.Stop()
		m.Run("cp -a default.muster /mnt/copy")
		serveWith(other, "muster server --init 10.0.0.2 --data-dir /mnt/copy --admin-profile /mnt/unused")
		const endpoints = "muster ctl profile show | grep Endpoints"
		m.Await("muster ctl --endpoints 10.0.0.2:2379 get greeting && " + endpoints + " | grep 10.0.0.2")

		serveWith(m, "muster server --init 10.0.0.1")
		m.Await(endpoints + " | grep 10.0.0.1")
		m.Run("muster ctl put greeting again")
		harness.WantText(t, m.Run("muster ctl --endpoints 10.0.0.1:2379 get greeting"), "again")
	})
}

func TestDoctorTellsACopyOfAMemberFromItsSecondAddress(t *testing.T) {
	slot.Parallel(t)
	original, twin := harness.StartCluster(t, 1).Members[0], cluster.NewServer(t, harness.Muster, "127.0.0.1", "m0")
	original.Stop(t)
	if err := os.CopyFS(twin.Dir, os.DirFS(original.Dir)); err != nil {
		t.Fatal(err)
	}
	original.Start(t)
	twin.Start(t)
	harness.Put(t, harness.Connect(t, original.Client), "k", "v")
	harness.Put(t, harness.Connect(t, twin.Client), "k", "v")

	sh := paste.NewShell(t, harness.Muster)
	doctor := "muster ctl doctor 2>&1 --endpoints " + original.Client + ","
	out, err := sh.Try(t, doctor+twin.Client)
	if err == nil || !strings.Contains(out, "two processes answer") || !strings.Contains(out, "two clusters") {
		t.Errorf("the copy is not reported: %v\n%s", err, out)
	}
	alias := strings.Replace(original.Client, "127.0.0.1", "localhost", 1)
	if out, _ := sh.Try(t, doctor+alias); strings.Contains(out, "two ") {
		t.Errorf("a second address is taken for a copy:\n%s", out)
	}
}

func TestFullWidthPunctuationInServiceNamesIsPointedOut(t *testing.T) {
	slot.Parallel(t)
	sh, endpoint := paste.NewShell(t, harness.Muster), " --endpoints "+harness.StartCluster(t, 1).Members[0].Client
	for command, want := range map[string]string{
		"muster ctl role add r --for app --services web，db" + endpoint: `did you mean "web,db"`,
		"muster ctl role add s --for app --services web,db" + endpoint: "",
		"muster agent validate --service web：8080":                     `did you mean "web:8080"`,
		"muster agent validate --service web:8080":                     "",
	} {
		out := sh.Run(t, command+" 2>&1")
		if !strings.Contains(out, want) || strings.Contains(out, "full-width") != (want != "") {
			t.Errorf("%s: want %q:\n%s", command, want, out)
		}
	}

	agent := sh.Start(t, "muster agent --service web：8080 --dns-listen= --data-dir agent"+endpoint)
	agent.Await(t, harness.WaitTimeout, `did you mean \"web:8080\"`)
}
