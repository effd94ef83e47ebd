package recovery

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

const recoverCommand = "muster ctl cluster recover --data-dir " + cluster.DataDir

// loseQuorum stops all members, and returns the one that survives. It checks that the recovery has
// a rule for every file that a member has written.
func loseQuorum(t *testing.T, p *cluster.Production) *cluster.Host {
	t.Helper()
	for _, m := range p.Members() {
		m.Stop()
		for name := range strings.FieldsSeq(m.Run("ls -A " + cluster.DataDir)) {
			if _, known := datadir.RuleFor(name); !known {
				t.Errorf("package datadir has no rule for the file %s of %s", name, m.Name)
			}
		}
	}
	return p.Host("m1")
}

// askForRecovery runs doctor beside the survivor, and returns the command to which its advice leads.
func askForRecovery(t *testing.T, p *cluster.Production, survivor *cluster.Host) string {
	t.Helper()
	laptop := p.Host("laptop")
	survivor.Launch()
	report := laptop.Await("(muster ctl doctor || true) | grep 'cluster recover'")
	survivor.Stop()

	help := laptop.Run(paste.Command(t, report, "muster ctl cluster recover"))
	return paste.Command(t, help, "muster ctl cluster recover", "DIR", cluster.DataDir, "[flags]", "")
}

func TestUsedClusterIsRecovered(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		m1 := loseQuorum(t, p)
		advised := askForRecovery(t, p, m1)
		const list = "find " + cluster.DataDir + " -type f -printf '%p %i %s %T@\\n' | sort"
		before := m1.Run(list)
		m1.Run(advised + " --dry-run")
		if after := m1.Run(list); after != before {
			t.Errorf("a dry run changed the directory from\n%sto\n%s", before, after)
		}
		m1.Run(advised)
		m1.Start()
		// A machine boots with its old disk. No command may take it for the recovered cluster.
		laptop, m2 := p.Host("laptop"), p.Host("m2")
		m2.Launch()
		m2.Await("dig @127.0.0.1 -p 8600 +short web.svc.muster.internal | grep 10.0.0.11")
		laptop.Run(`cp -a .config/muster/profiles/default idle; export MUSTERCTL_PROFILE=./idle
			is_new() { [ "$(muster ctl snapshot status saved.db -w json | jq '.revision > 1e12')" = true ]; }
			for _ in 1 2 3 4; do
				if muster ctl snapshot save saved.db 2> error; then is_new; else grep 'profile renew' error; fi
			done
			muster ctl --endpoints 10.0.0.1:2379 profile renew
			muster ctl put recovered yes
			muster ctl snapshot save saved.db
			is_new`)
		m1.Stop()
		laptop.Run("if muster ctl --profile ./idle --command-timeout 2s snapshot save saved.db; then exit 1; fi")
		m1.Start()
		m2.Stop()
		laptop.Await(`[ "$(muster ctl get greeting --print-value-only)" = hello ]`)
		p.AwaitService()
	})
}

func TestRecoveryThatAnEarlierReleaseLeftUnfinishedIsFinished(t *testing.T) {
	slot.Parallel(t)
	finishRecovery(t, func(m1 *cluster.Host, _ string) { m1.Configure("MUSTER_FORCE_NEW_CLUSTER=true") })
}

func TestAnUnfinishedRecoveryIsFinishedAsAdvised(t *testing.T) {
	slot.Parallel(t)
	finishRecovery(t, func(m1 *cluster.Host, advised string) { m1.Run(advised) })
}

// finishRecovery lets finish repair what release 0.4.0 left: it saved the state and marked the
// directory, and then failed on the saved logins.
func finishRecovery(t *testing.T, finish func(m1 *cluster.Host, advised string)) {
	const marker = `{"ID":1,"Name":"m1","PeerURLs":["https://10.0.0.1:2380"],"Term":2,"Index":9,"Revision":5,` +
		`"LastHeard":"2026-12-01T00:00:00Z","Others":[{"ID":2,"Name":"m2"},{"ID":3,"Name":"m3"}]}`
	cluster.WithProduction(t, func(p *cluster.Production) {
		p.Host("laptop").Run("muster ctl snapshot save /mnt/state.db")
		m1 := loseQuorum(t, p)
		m1.Run("cd " + cluster.DataDir + "; test -e logins; cp /mnt/state.db before-recovery.db; echo '" + marker + "' > restoring")
		_, err := m1.Try("muster server --data-dir " + cluster.DataDir)
		if err == nil {
			t.Fatal("the member starts")
		}
		finish(m1, paste.Command(t, err.Error(), recoverCommand))
		m1.Start()
		p.Host("laptop").Await(`[ "$(muster ctl get greeting --print-value-only)" = hello ]`)
		p.AwaitService()
	})
}

func TestRecoveryByRootKeepsTheOwner(t *testing.T) {
	slot.Parallel(t)
	prereq.Root(t) // to give files to another user
	c := harness.StartCluster(t, 2)
	for _, m := range c.Members {
		m.Kill()
	}
	r := harness.RunProgram(t, nil, "", "sh", "-ec",
		`chown -R 65534:65534 "$1"; "$0" ctl cluster recover --data-dir "$1" >&2; find "$1" ! -user 65534`,
		harness.Muster, c.Members[0].Dir)
	if r.Code != 0 || r.Stdout != "" {
		t.Errorf("exit code %d; files of another user: %s%s", r.Code, r.Stdout, r.Stderr)
	}
}
