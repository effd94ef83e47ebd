//go:build linux

package platform

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
)

func enrollmentEvents() []event {
	return []event{
		{name: "enroll", run: enrolled, lifetime: defaultLifetime, long: true},
		{name: "enroll-short", run: enrolled, lifetime: shortLifetime},
		{name: "renewal", run: func(w *world) { renewal(w, func() {}) }, enrolled: true, long: true},
		{name: "rotation", run: func(w *world) { w.losslessly(w.rotate) }, enrolled: true, long: true},
		{name: "renewal-rotation", run: func(w *world) { renewal(w, w.rotate) }, enrolled: true},
		{name: "missed-rotation", run: missedRotation, enrolled: true, long: true},
		{name: "rotation-restored", run: rotationRestored, enrolled: true, long: true},
		{name: "revoked-host", run: revokedHost, enrolled: true, long: true},
	}
}

// enrolled checks the result of the enrollment, which world.start has performed.
func enrolled(w *world) {
	list := w.local.ctl("identity", "list")
	for _, name := range []string{"us1", "us2", "us3", "h1", "h2", "h3", "copy-eu.link", "reader"} {
		if !strings.Contains(list, name) {
			w.violated("%s is not among the identities:\n%s", name, list)
		}
	}
}

// renewal waits until timers have renewed all certificates, calls then, and waits until the
// replaced certificates have expired.
func renewal(w *world, then func()) {
	w.losslessly(func() {
		w.setLifetime(shortLifetime, w.steadilyUntil)
		first := w.certificates()
		w.steadilyUntil("all certificates are renewed", w.allCertificates("renewed", func(file string, c *x509.Certificate) bool {
			return c.NotAfter.After(first[file].NotAfter)
		}))
		then()
		w.steadilyUntil("the first certificates have expired", w.allCertificates("a valid successor of an expired one", func(file string, c *x509.Certificate) bool {
			return time.Now().After(first[file].NotAfter) && time.Now().Before(c.NotAfter)
		}))
	})
	// Until the hosts have renewed, members judge their certificates by the longer lifetime, and list
	// them as overdue.
	w.setLifetime(w.plan[0].lifetime, w.expect)
}

// setLifetime changes the lifetime in both clusters, and waits until all certificates have it.
func (w *world) setLifetime(d time.Duration, wait func(string, func() error)) {
	short := d == shortLifetime
	if short == w.shortLived {
		return
	}
	w.shortLived = true
	w.local.setLifetime(d)
	w.remote.setLifetime(d)
	wait("all certificates have the new lifetime", w.allCertificates("of the new lifetime", func(_ string, c *x509.Certificate) bool {
		return short == (time.Until(c.NotAfter) <= shortLifetime)
	}))
	w.shortLived = short
}

// rotate replaces the CAs of both clusters. It skips no machine.
func (w *world) rotate() {
	old, clusters := w.certificates(), []*cluster{w.local, w.remote}
	var commands []*program.Process
	for _, c := range clusters {
		w.logf("rotate the CAs of %s", c.name)
		p, err := program.Start(program.NewOutput(), w.dir, w.env(), muster, c.ctlArgs("pki", "rotate", "--again")...)
		w.must(err)
		w.onClose(p.Kill)
		commands = append(commands, p)
	}
	for _, p := range commands {
		w.steadilyUntil("a rotation is complete", func() error {
			if !p.Ended() {
				return errors.New(p.Log())
			}
			return nil
		})
		if !p.Cmd.ProcessState.Success() {
			w.violated("a rotation failed:\n%s", p.Log())
		}
	}
	replaced := w.allCertificates("from a new CA", func(file string, c *x509.Certificate) bool {
		return !bytes.Equal(c.AuthorityKeyId, old[file].AuthorityKeyId)
	})
	w.steadilyUntil("the old CAs are out of use", func() error {
		for _, m := range slices.Concat(w.local.members, w.remote.members) {
			for _, file := range []string{m.name + "/pki/ca.crt", m.name + "/pki/peer-ca.crt"} {
				if n := len(w.readCertificates(file)); n != 1 {
					return fmt.Errorf("%s has %d CAs", file, n)
				}
			}
		}
		return replaced()
	})
	for _, c := range clusters {
		c.exportKeys()
	}
}

// missedRotation replaces the CAs while a host is down. The host must return without help.
func missedRotation(w *world) {
	h := pick(w, w.hosts)
	w.serve(w.webOn(h))
	h.kill()
	h.dead = true
	w.logf("rotate the CAs of %s without %s", w.local.name, h.name)
	_, err := w.local.tryCtl("pki", "rotate", "--again", "--skip-lagging", "--grace=3s")
	w.must(err)
	w.local.exportKeys()
	w.during(nobody, w.check)
	w.registersAnew(h)
	h.start()
}

// rotationRestored restores the cluster from a snapshot that is older than its CAs.
func rotationRestored(w *world) {
	restore := w.local.backUp()
	w.during(nobody, w.rotate)
	w.changeIn(w.local)
	w.check()
	restore()
}

// revokedHost revokes a host's identity, and then lets the running agent enroll again.
func revokedHost(w *world) {
	h := pick(w, w.hosts)
	lockedOut(w, h, func() {
		w.logf("revoke %s", h.name)
		w.local.ctl("node", "revoke", h.name)
	})
	w.registersAnew(h)
	w.local.admit(h)
	h.reload()
}
