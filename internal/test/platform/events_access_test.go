//go:build linux

package platform

import (
	"context"
	"os"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func accessEvents() []event {
	return []event{
		{name: "missing-grant", run: missingGrant},
		{name: "changed-password", run: changedPassword, manual: true},
		{name: "revoked-role", run: revokedRole, slow: true, manual: true},
		{name: "expired-certificate", run: expiredCertificate, long: true, manual: true},
	}
}

// missingGrant adds a service that the agent's role has no permission to register. The host's
// health changes and its other registrations must still be stored.
func missingGrant(w *world) {
	h := pick(w, w.hosts)
	w.serve(w.webOn(h))
	w.logf("%s gets the forbidden service cache", h.name)
	w.write(h.serviceFile("cache"), "{name: cache, ports: {tcp: 6379}}")
	// the command may fail because the registration is denied
	_, _ = w.command("agent", "reload", "--data-dir="+h.name+"/data")
	h.stuck, h.forbidden = required, "cache"
	w.during(nobody, func() {
		h.expectProblem("")
		w.flip(w.webOn(h))
		w.check()
		w.flip(w.webOn(h))
		w.move(h) // makes the agent rewrite all its registrations, including the forbidden one
		h.restart()
		w.check()
		h.expectProblem("cache")
		w.meanwhile()
	})
	w.must(os.Remove(w.path(h.serviceFile("cache"))))
	h.stuck, h.forbidden = 0, ""
}

func changedPassword(w *world) {
	h := w.hosts[slices.IndexFunc(w.hosts, func(h *host) bool { return h.usesPassword })]
	h.password += "!"
	w.logf("%s gets a new password", h.name)
	w.local.do("change a password", func(ctx context.Context, admin *clientv3.Client) error {
		_, err := admin.UserChangePassword(ctx, h.name, h.password)
		return err
	})
	h.reload()
	w.flip(w.webOn(h))
}

// lockedOut first calls the function lock, which must revoke an agent's access. It then makes one
// of that agent's instances fail. The instance must disappear from all answers, even though the
// agent cannot write.
func lockedOut(w *world, h *host, lock func()) {
	w.serve(w.webOn(h))
	lock()
	h.lockedOut = true
	w.during(readersOn(h), func() {
		w.setHealthy(w.webOn(h), false)
		w.changeKey(w.local)
		w.check()
		h.expectProblem("")
	})
	h.lockedOut = false
}

func revokedRole(w *world) {
	h := pick(w, w.hosts)
	lockedOut(w, h, func() {
		w.logf("revoke the role of %s", h.name)
		w.local.do("revoke a role", func(ctx context.Context, admin *clientv3.Client) error {
			_, err := admin.UserRevokeRole(ctx, h.name, h.name)
			return except(err, rpctypes.ErrRoleNotGranted)
		})
	})
	w.logf("grant the role of %s", h.name)
	w.local.addUser(h.name, h.password)
	// Services must return by themselves. A refused host record is retried only at a reload, or
	// after ten minutes.
	h.recordRefused = true
	w.check()
	h.recordRefused = false
	h.reload()
}

// expiredCertificate lets an agent's certificate expire and then renews it. The new certificate
// must take effect without a restart.
func expiredCertificate(w *world) {
	h := pick(w, slices.DeleteFunc(slices.Clone(w.hosts), func(h *host) bool { return h.usesPassword }))
	lockedOut(w, h, func() {
		w.logf("the certificate of %s expires", h.name)
		w.issue(h.name, -time.Minute)
		// Restart to close the open connections, which would keep working after the certificate has
		// expired.
		h.restart()
		w.registersAnew(h)
	})
	w.logf("renew the certificate of %s", h.name)
	w.issue(h.name, certificateTime)
}
