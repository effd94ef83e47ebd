package recovery

import (
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestUndoFromTheArchiveRestoresMaintenanceAfterAllKeysAreDeleted(t *testing.T) {
	if testing.Short() {
		t.Skip("starts real members")
	}
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		laptop, h1 := p.Host("laptop"), p.Host("h1")
		h1.Await("muster agent maintenance on --for 2h") // this lease belongs to the agent
		p.Ctl("node", "drain", "h2")
		p.Ctl("service", "set", "web", "--dns-ttl", "30")
		const records = "muster ctl get /muster/v1/ovr --prefix; muster ctl get /muster/v1/svc/ --prefix; muster ctl queue peek mail"
		before := laptop.Run(records)
		p.AwaitBackup()

		warning := laptop.Run("muster ctl del '' --prefix --include-system 2>&1 >/dev/null")
		undo := regexp.MustCompile(`muster ctl undo '' --to \d+`).FindString(warning)
		if undo == "" {
			t.Fatalf("the warning names no undo:\n%s", warning)
		}
		laptop.Await("muster ctl get /muster/hosts/h1 | grep lease && muster ctl get /muster/v1/inst/ --prefix | grep web")
		laptop.Await(undo + " --include-system --yes --from /mnt/prod --identity /mnt/safe/backup.key")

		if after := laptop.Run(records); after != before || !strings.Contains(after, "maintenance") {
			t.Errorf("the records were\n%s\nand are now\n%s", before, after)
		}
		h1.Run("muster agent maintenance off")
		p.Ctl("node", "resume", "h2")
		p.AwaitService()
	})
}
