package recovery

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestARestoredClusterTakesOverTheStableAddressOnlyWhenTold(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		const name = "muster.example.com"
		laptop, restored := p.Host("laptop"), p.AddHost("m7", "10.0.0.7")
		resolveTo := func(address string) {
			for _, h := range []*cluster.Host{laptop, restored, p.Host("h1"), p.Host("h2")} {
				h.Run("echo " + address + " " + name + " > /etc/hosts")
			}
		}
		resolveTo("10.0.0.2")
		p.Ctl("pki", "address", name)
		laptop.Await("! muster ctl pki status | grep 'agent:.*not stored'")
		p.Ctl("snapshot", "save", "/mnt/copy.db")
		restored.Run(`muster ctl snapshot restore /mnt/copy.db --data-dir ` + cluster.DataDir + ` --name m7 --initial-advertise-peer-urls https://10.0.0.7:2380
			muster pki import /mnt/safe/ca.age --data-dir ` + cluster.DataDir + ` --passphrase-file /mnt/safe/passphrase`)
		restored.Configure("MUSTER_NEW_ADMIN_PROFILE=true")
		restored.Start()
		newProfile := func(user string) string {
			return restored.Await("muster ctl token create --for client --role root --name " + user + " | muster ctl enroll --enroll-file - --profile ./" + user +
				"; muster ctl --profile ./" + user + " profile show; muster ctl profile show")
		}
		if shown := newProfile("bea"); strings.Contains(shown, name) {
			t.Errorf("a profile of the copy leads to the original:\n%s", shown)
		}
		harness.RequireOutput(t, restored, "muster ctl doctor || true", true, "lack the stable address")
		harness.RequireOutput(t, restored, "muster ctl token create --for agent", true,
			"run 'muster ctl pki address "+name)

		for _, m := range p.Members() {
			m.Wipe()
		}
		resolveTo("10.0.0.7")
		restored.Run("muster ctl pki address " + name)
		harness.WantText(t, newProfile("cleo"), name)
		p.AwaitService()
		laptop.Await("muster ctl put greeting again")
	})
}
