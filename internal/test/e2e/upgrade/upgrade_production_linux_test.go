package upgrade

import (
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// TestAProductionUpgradeIsTakenBack follows the upgrade guide. It reads the level to hold from the
// earlier release, so it needs no change when this build has a higher one. See make upgrades.
func TestAProductionUpgradeIsTakenBack(t *testing.T) {
	if *upgradeTime == 0 {
		t.Skip("run by make upgrades")
	}
	slot.Parallel(t)
	old := prereq.LastReleaseBinary(t)
	cluster.WithProductionOf(t, old, func(p *cluster.Production) {
		level := harness.ProductionLevel(p)
		load := startLoadThrough(t, productionClient(t, p, p.Config().Endpoints...))
		client := harness.SDKClient(t, p.Config().TLS, p.Config().Endpoints...)
		publishers := []*harness.PublishLoad{
			harness.StartPublishLoad(t, "first", 2, client), harness.StartPublishLoad(t, "second", 1, client),
		}
		stopLookups := harness.KeepResolving(t, p)
		install := func(binary string, hosts ...string) {
			for _, name := range hosts {
				h := p.Host(name)
				h.Install(binary)
				h.Stop()
				h.Start()
				load.awaitProgress(t)
				harness.AwaitPublications(t, publishers)
			}
			p.Host("laptop").Install(binary)
		}

		for _, m := range p.Members() {
			m.Configure("MUSTER_MAX_FEATURE_LEVEL=" + level)
		}
		install(harness.Muster, "m1", "m2", "m3", "h1", "h2", "b1")
		harness.RequireText(t, p.Host("laptop").Await("muster ctl doctor"), "The feature level is held at "+level)
		// This build now writes the files that the earlier release must read.
		p.Host("laptop").Run(`muster ctl profile renew; muster ctl --user bob:secret queue put mail upgraded
			muster ctl snapshot save /mnt/held.db; muster ctl export /shop/ -o /mnt/shop.keys
			cd ` + cluster.SafeDir + `; muster ctl pki export held.age --passphrase-file passphrase`)
		for end := time.Now().Add(*upgradeTime); time.Now().Before(end); {
			install(harness.Muster, "m1", "m2", "m3")
		}
		p.AwaitBackup()
		if now := harness.ProductionLevel(p); now != level {
			t.Fatalf("the level rose from %s to %s", level, now)
		}

		p.Host("m2").Kill() // one member goes back without a final checkpoint
		install(old, "m2", "b1", "h2", "h1", "m3", "m1")
		stopLookups()
		t.Logf("calls of publishers: %v", harness.CheckPublications(t, client, publishers, nil))
		load.haltWriters()
		for _, m := range p.Members() {
			load.requireStored(t, m.Name, productionClient(t, p, m.URL()))
		}
		t.Logf("%d writes, the longest wait for one was %v", load.written(), load.longest())
		p.AwaitService()
		p.AwaitBackup()
		p.Host("laptop").Await("muster ctl doctor")
		p.Ctl("import", "/mnt/shop.keys", "--yes")

		drill := harness.NewMember(t, "m1")
		p.Host("b1").Run(fmt.Sprintf(`cd %s; archive="--from %s --identity backup.key"
			muster backup verify $archive
			muster backup restore $archive --snapshot /mnt/last.db
			muster ctl snapshot restore /mnt/held.db --data-dir /mnt/held
			muster pki import held.age --data-dir /mnt/held --passphrase-file passphrase`, cluster.SafeDir, cluster.ArchiveDir))
		drill.Program = old
		if r := harness.RunProgram(t, nil, "", drill.Program, "ctl", "snapshot", "restore",
			p.Host("b1").Path("../mnt/last.db"),
			"--name=m1", "--data-dir", drill.Dir, "--initial-advertise-peer-urls", drill.URL(drill.Peer)); r.Code != 0 {
			t.Fatal(r.Stderr)
		}
		drill.Start(t)
		load.requireStored(t, "the restored archive", asUser(t, drill.Client, "bob", "secret"))
		load.halt(t)
	})
}

func productionClient(t *testing.T, p *cluster.Production, endpoints ...string) *clientv3.Client {
	t.Helper()
	cl := harness.Must[*clientv3.Client](t)(
		clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: p.Config().TLS, DialTimeout: harness.WaitTimeout}))
	t.Cleanup(func() { cl.Close() })
	return cl
}
