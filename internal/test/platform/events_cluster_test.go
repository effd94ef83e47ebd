//go:build linux

package platform

import (
	"context"
	"errors"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/discovery/catalog"
)

func clusterEvents() []event {
	return []event{
		{name: "rolling-restart", run: rollingRestart, nests: true},
		{name: "frozen-member", run: frozenMember, nests: true},
		{name: "quorum-loss", run: func(w *world) { quorumLoss(w, 0) }, slow: true},
		{name: "long-quorum-loss", run: func(w *world) { quorumLoss(w, 40*time.Second) }, long: true},
		{name: "switch-follow", run: switchFollow, long: true},
		{name: "compaction", run: compactionWhileAway},
		{name: "full-quota", run: fullQuota},
		{name: "restore", run: func(w *world) { restores(w, 1) }, long: true},
		{name: "second-restore", run: func(w *world) { restores(w, 2) }, slow: true},
		{name: "new-bootstrap", run: newBootstrap, manual: true},
		{name: "upgrade", run: upgrade, long: true, upgrade: true, manual: true},
	}
}

func rollingRestart(w *world) {
	for _, m := range w.local.members {
		m.stop()
		w.changeIn(w.local)
		if m == w.local.members[0] {
			w.expect("the other members list the stopped member", w.askDiagnosis)
		}
		w.local.start()
	}
}

// frozenMember suspends one member. No answer may be stale, because the other two members form a
// quorum.
func frozenMember(w *world) {
	m := pick(w, w.local.members)
	m.freeze()
	w.during(nobody, func() {
		w.changeIn(w.local)
		w.check()
	})
	m.thaw()
}

// quorumLoss kills two members and then changes an instance's health. The change cannot be stored
// without a quorum.
func quorumLoss(w *world, atLeast time.Duration) {
	i := w.webOn(pick(w, w.hosts))
	w.setDrained(i, false)
	survivor := pick(w, w.local.members)
	for _, m := range w.local.members {
		if m != survivor {
			m.kill()
		}
	}
	w.during(everybody, func() {
		w.flip(i)
		w.pause(atLeast)
		w.check()
		for _, h := range w.hosts {
			h.expectProblem("")
		}
	})
	w.local.start()
}

// switchFollow restarts an agent with the other --follow setting during an outage, and switches back
// once the cluster has returned. Either setting then starts from the other one's file.
func switchFollow(w *world) {
	h := pick(w, w.hosts)
	own, other := h.follow, catalog.FollowAll
	if own == catalog.FollowAll {
		other = catalog.FollowUsed
	}
	w.local.kill()
	w.during(everybody, func() {
		w.logf("%s follows %v", h.name, other)
		h.follow = other
		h.restart()
		w.expect(h.name+" answers from its cache", func() error { return w.readDNS(h.dns, anchorQuery).err })
	})
	w.local.start()
	w.change()
	w.check()
	h.follow = own
	h.restart()
}

// compactionWhileAway compacts the revisions that an agent and the link missed while they were
// disconnected.
func compactionWhileAway(w *world) {
	h := pick(w, w.hosts)
	h.freeze()
	w.link.cut()
	// Restart the members to break their connections. Otherwise the changes would be buffered in
	// the suspended agent's sockets, and the agent would not miss them.
	w.local.kill()
	w.local.start()
	w.change()
	for _, c := range []*cluster{w.local, w.remote} {
		c.put("other", "")
		c.compact()
	}
	w.link.connect()
	h.thaw()
}

// fullQuota puts the store over its quota. A failing check and a drain must still take effect.
func fullQuota(w *world) {
	first := w.rng.IntN(len(w.hosts))
	failed, drained := w.webOn(w.hosts[first]), w.webOn(w.hosts[(first+1)%len(w.hosts)])
	w.serve(failed, drained)
	w.logf("fill the store")
	key, filler := "filler", strings.Repeat("x", quota/32)
	w.local.do("fill the store", func(ctx context.Context, admin *clientv3.Client) (err error) {
		for err == nil {
			key += "+" // automatic compaction would discard the earlier values of one key
			_, err = admin.Put(ctx, key, filler)
		}
		return except(err, rpctypes.ErrNoSpace)
	})
	w.storeFull = true
	w.during(remoteData, func() {
		w.setHealthy(failed, false)
		w.check()
		w.setDrained(drained, true)
		w.check()
	})
	w.storeFull = false
	w.local.do("empty the store", func(ctx context.Context, admin *clientv3.Client) error {
		_, err := admin.Delete(ctx, "filler", clientv3.WithPrefix())
		return err
	})
	w.local.compact()
	w.local.do("end the alarm", func(ctx context.Context, admin *clientv3.Client) error {
		_, disarmErr := admin.AlarmDisarm(ctx, &clientv3.AlarmMember{})
		_, putErr := admin.Put(ctx, "other", "")
		return errors.Join(disarmErr, putErr)
	})
}

// restores restores the cluster from the same backup several times. During each restore, one agent
// may be unreachable.
func restores(w *world, times int) {
	restore := w.local.backUp()
	for range times {
		w.changeIn(w.local)
		w.check()
		w.checkFencing()
		h, away := pick(w, w.hosts), w.rng.IntN(2) == 0
		if away {
			h.freeze()
		}
		restore()
		w.checkFencing()
		if away {
			h.thaw()
		}
	}
}

// newBootstrap replaces the cluster with an empty cluster that has the same flags, and therefore
// the same cluster ID. One agent is suspended until the new cluster's revision has passed the old
// cluster's revision.
func newBootstrap(w *world) {
	// The test writes to the new cluster until its revision exceeds that of the old cluster. It
	// does so only if the old revision is below this limit, because an earlier restore may have
	// raised that revision too far for writes to catch up.
	const reachable = 5000
	w.anchored.Store(false)
	old := w.local.revision()
	h := pick(w, w.hosts)
	h.freeze()
	w.local.destroy()
	w.local.start()
	w.token = 0
	for _, i := range w.instancesIn(w.local) {
		i.drained = false
	}
	w.changeKey(w.local)
	w.provisionLocal()
	for revision := int64(0); old < reachable && revision < old+10; {
		revision = w.local.put("other", "")
	}
	h.thaw()
	w.check()
	w.anchored.Store(true)
}

// upgrade begins when the members, the link and one agent run the previous release. It first tests
// new agents with old members, and then the old agent with new members.
func upgrade(w *world) {
	for _, m := range w.local.members {
		w.change()
		w.check()
		m.stop()
		m.binary = muster
		w.local.start()
	}
	w.change()
	w.check()
	w.link.stop()
	w.link.binary = muster
	w.link.start()
	h := w.hosts[0]
	h.stop()
	h.binary = muster
	h.start()
}
