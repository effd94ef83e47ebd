package e2e

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// TestAProductionUpgradeIsTakenBack follows the upgrade guide. It reads the level to hold from the
// earlier release, so it needs no change when this build has a higher one. See make upgrades.
func TestAProductionUpgradeIsTakenBack(t *testing.T) {
	if *upgradeTime == 0 {
		t.Skip("run by make upgrades")
	}
	old := prereq.LastReleaseBinary(t)
	cluster.WithProductionOf(t, old, func(p *cluster.Production) {
		level := productionLevel(p)
		load := startLoadThrough(t, productionClient(t, p, p.Config().Endpoints...))
		client := sdkClient(t, p.Config().TLS, p.Config().Endpoints...)
		publishers := []*publishLoad{startPublishLoad(t, "first", 2, client), startPublishLoad(t, "second", 1, client)}
		stopLookups := keepResolving(t, p)
		install := func(binary string, hosts ...string) {
			for _, name := range hosts {
				h := p.Host(name)
				h.Install(binary)
				h.Stop()
				h.Start()
				load.awaitProgress(t)
				awaitPublications(t, publishers)
			}
			p.Host("laptop").Install(binary)
		}

		for _, m := range p.Members() {
			m.Configure("MUSTER_MAX_FEATURE_LEVEL=" + level)
		}
		install(muster, "m1", "m2", "m3", "h1", "h2", "b1")
		requireText(t, p.Host("laptop").Await("muster ctl doctor"), "The feature level is held at "+level)
		// This build now writes the files that the earlier release must read.
		p.Host("laptop").Run(`muster ctl profile renew; muster ctl --user bob:secret queue put mail upgraded
			muster ctl snapshot save /mnt/held.db; muster ctl export /shop/ -o /mnt/shop.keys
			cd ` + cluster.SafeDir + `; muster ctl pki export held.age --passphrase-file passphrase`)
		for end := time.Now().Add(*upgradeTime); time.Now().Before(end); {
			install(muster, "m1", "m2", "m3")
		}
		p.AwaitBackup()
		if now := productionLevel(p); now != level {
			t.Fatalf("the level rose from %s to %s", level, now)
		}

		p.Host("m2").Kill() // one member goes back without a final checkpoint
		install(old, "m2", "b1", "h2", "h1", "m3", "m1")
		stopLookups()
		t.Logf("calls of publishers: %v", checkPublications(t, client, publishers, nil))
		load.haltWriters()
		for _, m := range p.Members() {
			load.requireStored(t, m.Name, productionClient(t, p, m.URL()))
		}
		t.Logf("%d writes, the longest wait for one was %v", load.written(), load.longest())
		p.AwaitService()
		p.AwaitBackup()
		p.Host("laptop").Await("muster ctl doctor")
		p.Ctl("import", "/mnt/shop.keys", "--yes")

		drill := newMember(t, "m1")
		p.Host("b1").Run(fmt.Sprintf(`cd %s; archive="--from %s --identity backup.key"
			muster backup verify $archive
			muster backup restore $archive --snapshot /mnt/last.db
			muster ctl snapshot restore /mnt/held.db --data-dir /mnt/held
			muster pki import held.age --data-dir /mnt/held --passphrase-file passphrase`, cluster.SafeDir, cluster.ArchiveDir))
		drill.Program = old
		if r := runProgram(t, nil, "", drill.Program, "ctl", "snapshot", "restore", p.Host("b1").Path("../mnt/last.db"),
			"--name=m1", "--data-dir", drill.Dir, "--initial-advertise-peer-urls", drill.URL(drill.Peer)); r.code != 0 {
			t.Fatal(r.stderr)
		}
		drill.Start(t)
		load.requireStored(t, "the restored archive", asUser(t, drill.Client, "bob", "secret"))
		load.halt(t)
	})
}

// productionLevel returns the cluster's feature level.
func productionLevel(p *cluster.Production) string {
	text := p.Host("laptop").Run("cd .config/muster/profiles/default; curl -fsS --cacert ca.crt --cert client.crt --key client.key " + p.Host("m1").URL() + "/metrics")
	return regexp.MustCompile(`\nmuster_cluster_feature_level (\d+)`).FindStringSubmatch(text)[1]
}

func productionClient(t *testing.T, p *cluster.Production, endpoints ...string) *clientv3.Client {
	t.Helper()
	cl := must[*clientv3.Client](t)(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: p.Config().TLS, DialTimeout: waitTimeout}))
	t.Cleanup(func() { cl.Close() })
	return cl
}

// keepResolving looks up the service web at both agents until the returned function is called. Only
// an agent that is restarting may fail to respond, and no response may lack the service.
func keepResolving(t *testing.T, p *cluster.Production) (stop func()) {
	agents := []*cluster.Host{p.Host("h1"), p.Host("h2")}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(100 * time.Millisecond)
		defer tick.Stop()
		for silent := 0; ctx.Err() == nil; <-tick.C {
			for _, h := range agents {
				got, err := h.Try("dig @127.0.0.1 -p 8600 +short web.svc.muster.internal")
				silent++
				if err == nil {
					silent = 0
				}
				// One agent's restart may end, and the other's begin, between two lookups.
				if silent > 2 || err == nil && !strings.HasSuffix(got, agents[0].Addr+"\n") {
					t.Errorf("%s resolves web to %q: %v", h.Name, got, err)
					return
				}
			}
		}
	}()
	stop = func() { cancel(); <-done }
	t.Cleanup(stop)
	return stop
}
