//go:build linux

package platform

import (
	"context"
	"regexp"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// losslessly runs steps, which must wait only through world.steadilyUntil, and then replaces all
// connections to the members. No lease may end meanwhile.
func (w *world) losslessly(steps func()) {
	w.serve(w.instances...)
	before := w.leases()
	w.during(nobody, steps)
	w.reconnect()
	w.check()
	after := w.leases()
	for key, want := range before {
		if got := after[key]; got != want {
			w.violated("%s has the lease %x and was created at revision %d, want %x and %d", key, got.id, got.created, want.id, want.created)
		}
	}
	w.logf("%d keys have kept their leases", len(before))
}

// reconnect restarts the members in turn, and breaks the link's connection to its source.
func (w *world) reconnect() {
	w.link.cut()
	w.link.connect()
	for _, m := range w.local.members {
		m.stop()
		m.start()
		// A stream that opens before the member has a leader stays marked as stale for 10 s.
		m.up.Store(false)
		w.local.start()
		m.up.Store(true)
	}
}

// A tenure identifies one unbroken existence of a key with a lease.
type tenure struct{ id, created int64 }

// leases returns the tenures of the instances and of the active link, by key prefix.
func (w *world) leases() map[string]tenure {
	keys := []string{"/muster/link/eu/registry/lock/"}
	for _, i := range append(w.instancesIn(w.local), w.anchor) {
		keys = append(keys, servicePrefixes(i.service)[0]+i.id)
	}
	all := map[string]tenure{}
	for _, key := range keys {
		w.local.do("get "+key, func(ctx context.Context, admin *clientv3.Client) error {
			r, err := admin.Get(ctx, key, append(clientv3.WithFirstCreate(), clientv3.WithKeysOnly())...)
			if err != nil {
				return err
			}
			if len(r.Kvs) == 0 || r.Kvs[0].Lease == 0 {
				w.violated("%s is missing or has no lease", key)
			}
			all[key] = tenure{r.Kvs[0].Lease, r.Kvs[0].CreateRevision}
			return nil
		})
	}
	return all
}

// steadilyUntil waits for a condition. Unlike world.check, it fails at the first answer or list of
// problems that is not correct.
func (w *world) steadilyUntil(promise string, holds func() error) {
	rounds, next := 0, time.Now()
	w.expect(promise, func() error {
		err := holds() // before the queries, so that the last round follows the change
		if err != nil && time.Now().Before(next) {
			return err // to save CPU
		}
		rounds, next = rounds+1, time.Now().Add(3*pollInterval)
		w.mustHold(func() error { _, err := w.ask(w.probes); return err })
		w.mustHold(w.askDiagnosis)
		return err
	})
	w.logf("%s, after %d rounds of correct answers", promise, rounds)
}

// mustHold fails the scenario unless check succeeds. It repeats a check that only timed out, for up
// to settleTime, because the machine may be busy. An outage also causes stale answers and problems.
func (w *world) mustHold(check func() error) {
	w.expect("the readers answer in time", func() error {
		err := check()
		if err == nil {
			return nil
		}
		if rest := timeoutLines.ReplaceAllString(err.Error(), ""); strings.TrimSpace(rest) != "" {
			w.violated("no fault is in effect, but at %s: %v", time.Now().UTC().Format("15:04:05.0"), err)
		}
		w.logf("repeat after a timeout")
		return err
	})
}

// timeoutLines matches the heading and the timeouts in an error of world.ask or world.askDiagnosis.
var timeoutLines = regexp.MustCompile(`(?m)^.*(answers are wrong:|deadline exceeded|i/o timeout|handshake timeout|timed out waiting for a connection).*$`)
