package e2e

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

func TestARestoredCopyDoesNotHandOutTheOriginalsAddress(t *testing.T) {
	t.Parallel()
	cluster.WithProduction(t, func(p *cluster.Production) {
		const address = "10.0.0.2:2379"
		p.Ctl("pki", "address", address)
		p.Ctl("snapshot", "save", "/mnt/copy.db")
		drill := p.AddHost("drill", "10.0.0.60")
		drill.Run(`muster ctl snapshot restore /mnt/copy.db --data-dir data --name m2 --initial-advertise-peer-urls https://127.0.0.1:12380
			muster pki import /mnt/safe/ca.age --data-dir data --passphrase-file /mnt/safe/passphrase`)
		drill.SetUnit("exec muster server --data-dir data --dns-listen= --new-admin-profile", "muster ctl get greeting")
		drill.Start()
		drill.Run("muster ctl token create --for client --name bea --role root > token; muster ctl enroll --enroll-file token --profile bea")
		if shown := drill.Run("muster ctl profile show; muster ctl --profile bea profile show"); strings.Contains(shown, address) {
			t.Errorf("a profile of the copy leads to the original:\n%s", shown)
		}
	})
}
