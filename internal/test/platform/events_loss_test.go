//go:build linux

package platform

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func lossEvents() []event {
	return []event{
		{name: "lost-host", run: lostHost},
		{name: "loss-restored", run: lossRestored, long: true},
	}
}

// loseGuest adds a host that runs the only instance of the service "mail", and kills it. Meanwhile
// the only instance of the service "cron", which has no host, expires. Both have short leases.
func (w *world) loseGuest() *host {
	h := w.newHost("guest"+strconv.Itoa(len(w.processes)), "mail")
	h.leaseTTL, w.guest = 3*time.Second, h
	w.local.admit(h)
	h.start()
	w.expect("mail is registered", func() error {
		if got := w.readHTTP(w.local.root, w.local.anyMember().url+"/v1/services/mail"); got.value != h.addr {
			return fmt.Errorf("got %v", got)
		}
		return w.askDiagnosis()
	})
	h.kill()
	w.logf("cron stops renewing its lease")
	w.local.call(http.MethodPut, "/v1/services/cron/instances/cron-1", fmt.Sprintf(`{"endpoints": [{"addr": %q, "port": 80}], "ttl": 2}`, w.ip()))
	h.dead, w.vanished = true, []string{"cron"}
	w.check()
	return h
}

func (w *world) forgetGuest() {
	w.logf("forget %s and cron", w.guest.name)
	w.local.call(http.MethodDelete, "/v1/nodes/"+w.guest.name, "")
	w.local.call(http.MethodDelete, "/v1/services/cron/vanished", "")
	w.guest, w.vanished = nil, nil
}

// moveLeader makes another member the leader.
func (c *cluster) moveLeader() {
	c.w.logf("move the leader of %s", c.name)
	c.do("move the leader", func(ctx context.Context, admin *clientv3.Client) error {
		list, err := admin.MemberList(ctx)
		if err != nil {
			return err
		}
		other := slices.IndexFunc(list.Members, func(m *pb.Member) bool { return m.ID != list.Header.MemberId })
		_, err = admin.MoveLeader(ctx, list.Members[other].ID) // only the leader accepts this
		return err
	})
}

// lostHost loses a host and a service. A new leader must keep both problems, and must not revive
// them once they are forgotten.
func lostHost(w *world) {
	w.loseGuest()
	w.local.moveLeader()
	w.check()
	w.forgetGuest()
	w.local.moveLeader()
}

// lossRestored restores a backup that has a lost host and a vanished service. The host then
// returns and leaves cleanly, and the service returns and is deregistered. Neither is a problem.
func lossRestored(w *world) {
	h := w.loseGuest()
	w.meanwhile()
	restore := w.local.backUp()
	w.forgetGuest()
	w.check()
	restore()
	w.guest, w.vanished = h, []string{"cron"}
	w.check()

	h.start()
	cron := &instance{service: "cron", id: "cron-2", in: w.local, addr: w.ip()}
	w.register(cron)
	w.vanished = nil
	w.check()

	w.local.call(http.MethodDelete, cron.path(), "")
	_, err := w.command("agent", "drain", "--wait", "--data-dir="+h.name+"/data")
	w.must(err)
	h.stop()
	h.left = true
	w.pause(2 * h.leaseTTL)
	w.check()
	w.forgetGuest()
}
