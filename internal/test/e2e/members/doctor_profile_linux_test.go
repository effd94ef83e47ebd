package members

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAProfileJudgesAndFollowsThePresentMembers(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		laptop, m4 := p.Host("laptop"), p.AddHost("m4", "10.0.0.4")
		laptop.Run("cp -a ~/.config/muster/profiles/default ~/idle")
		m4.Configure("MUSTER_ENROLL_TOKEN=" + strings.TrimSpace(p.Ctl("token", "create", "--for=member")))
		m4.Start()
		laptop.Await("muster ctl get greeting && muster ctl profile show | grep " + m4.URL())

		m4.Kill()
		harness.RequireOutput(t, laptop, "muster ctl --profile ~/idle endpoint health --command-timeout 1s",
			false, m4.URL()+" is unhealthy")
		laptop.Await("muster ctl member remove $(muster ctl member list | grep ' m4,' | cut -d, -f1)")
		harness.RequireOutput(t, laptop, "muster ctl --profile ~/idle endpoint health", true, "is healthy")
		laptop.Await("muster ctl get greeting && ! muster ctl profile show | grep " + m4.URL())
	})
}

func TestADrillLeavesProductionAlone(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		p.Host("b1").Stop()
		laptop := p.Host("laptop")
		const fingerprint = "find /mnt/prod -type f -exec cksum {} + | sort; jq .endpoints,.cluster,.name ~/.config/muster/profiles/default/profile.json"
		before := laptop.Run(fingerprint)
		laptop.Run(`cd
			muster backup restore --from /mnt/prod --identity /mnt/safe/backup.key --data-dir drill/data \
				--name drill --initial-advertise-peer-urls https://127.0.0.1:12380
			muster pki import /mnt/safe/ca.age --data-dir drill/data --passphrase-file /mnt/safe/passphrase`)
		for _, m := range p.Members() {
			m.Kill()
		}
		// The admin profile is as tempting for the copy as the laptop's own.
		p.Host("m1").Run("cp -a /var/lib/muster/profile /mnt/admin")
		laptop.Run("cp -a /mnt/admin ~/admin")
		const drill = `cd; muster server --data-dir drill/data --dns-listen= --new-admin-profile --admin-profile ./admin > drill/log 2>&1 &
			trap "kill $!; wait" EXIT
			timeout 30 sh -c 'until grep -q "wrote the admin profile" drill/log; do sleep .1; done'
			muster ctl --profile ./admin-2 get greeting --print-value-only
			muster ctl --endpoints 127.0.0.1:12379 get greeting --print-value-only
			muster ctl --profile ./admin-2 token create --for client --name anne --role root > token 2> /dev/null
			muster ctl enroll --enroll-file token || true`
		harness.RequireOutput(t, laptop, drill, true, "hello\nhello\nError: the token is for a restored cluster")
		harness.RequireOutput(t, laptop, "muster ctl --profile ~/admin profile show", true, p.Host("m1").URL())
		if after := laptop.Run(fingerprint); after != before {
			t.Errorf("the archive or the profile changed from\n%s\nto\n%s", before, after)
		}
	})
}

func TestTheDoctorJudgesAClusterThroughATunnel(t *testing.T) {
	slot.Parallel(t)
	c := newJoiningCluster(t, 3, "")
	for _, m := range c.Members {
		m.Args = append(m.Args, "--advertise-client-urls=http://"+cluster.FreeAddr(t))
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	// Like a tunnel, the address on which a member listens is not the one that it advertises.
	args := []string{"--endpoints=" + c.Members[0].Client}
	awaitDoctorOutput(t, args, "All is well: 3 members are serving", "judged by what the others report")
	c.Members[1].Kill()
	c.Members[2].Kill()
	awaitDoctorOutput(t, args, "There is no quorum", "Not running: m2 and m3.")
}
