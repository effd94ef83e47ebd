package catalog

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk/cache"
)

// newDraft returns a draft that starts from the latest partial snapshot.
func (u *follower) newDraft() *draft {
	d := &draft{part: new(partial), e: new(edit), from: u.sites}
	if u.part != nil {
		*d.part = *u.part.part
	}
	return d
}

// commit makes the staged states the content of the partial snapshot, and publishes it unless a
// whole copy is served.
func (u *follower) commit(now time.Time, resync bool) {
	d := u.newDraft()
	if d.part.cluster != u.cluster {
		d.part.cluster, u.links = u.cluster, decodeLinks(u.cluster, u.links, now)
	}
	for _, sub := range u.staged {
		if sub.state != nil {
			d.put(sub.state)
		} else if d.remove(&sub.topic) && !sub.evicted {
			d.ch.Refused = append(d.ch.Refused, sub.topic)
		}
	}
	u.staged, d.ch.Resync = nil, resync
	u.serve(u.adopt(d, findSite(d.from, "").retaining(), now))
}

// rebuild builds the partial snapshot again from its topics, so that it retains instances from
// served. Use it when the partial snapshot does not descend from that one.
func (u *follower) rebuild(served *Snapshot, now time.Time) {
	p := u.part.part
	d := &draft{part: &partial{cluster: p.cluster, topics: p.topics}, e: new(edit), changed: true}
	b := d.site("")
	b.retainFrom(served, served.replacedBy(p.cluster.History), u.part.rev)
	for st := range p.topics.all() {
		d.feed(&st.sub.topic, nil, st.items, st.rev) // releases what has been replaced
	}
	u.adopt(d, b.snap.retaining(), now)
}

// adopt makes the result of d the latest partial snapshot, and returns how it differs from the
// previous one. retaining is set if d may retain anything.
func (u *follower) adopt(d *draft, retaining bool, now time.Time) Change {
	if retaining {
		b := d.site("")
		if u.overrides != nil {
			b.overrideRetained(u.rev, func(ref registry.Ref, node string) *registry.Override {
				return u.overrides[ref.OverrideKey()].OnNode(node, u.overrides[registry.NodeOverrideKey(node)])
			})
		}
		if u.c.expiryDue(&b.snap) {
			u.c.expire(b, u.rev)
		}
	}
	old := u.part
	u.sites = d.finish(old)
	if u.part = u.assemble(d.part, now); u.part.retaining() {
		u.schedule(u.c.nextExpiry(u.part))
	}
	if d.changed {
		u.saveSoon(now)
	}
	ch := d.ch
	ch.Old, ch.New = old, u.part
	if old != nil {
		ch.addRelinked()
	}
	if ch.New.links == nil && (old == nil || old.links == nil) {
		ch.Far = nil
	}
	ch.compact()
	return ch
}

// assemble moves the snapshots of the data centres to the current revision. It returns the local
// one, which has the others as replicas if links are followed.
func (u *follower) assemble(p *partial, now time.Time) *Snapshot {
	site := func(dc string) *Snapshot {
		s := *findSite(u.sites, dc)
		s.rev, s.first, s.syncedAt, s.history, s.fromFile = u.rev, u.floor, u.syncedAt, p.cluster.History, u.fromFile
		s.dc, s.links, s.follower, s.part = cmp.Or(dc, p.cluster.DC), nil, u, p
		return &s
	}
	s := site("")
	for i := range u.links {
		u.links[i].snap = site(u.links[i].Name)
	}
	clear(u.sites)
	u.sites = append(u.sites[:0], s)
	for _, l := range u.links {
		u.sites = append(u.sites, l.snap)
	}
	if u.followsLinks.Load() && p.cluster.DC != "" && p.cluster.LinksKnown {
		var next time.Time
		if s.links, next = ageLinks(u.links, now, cmp.Or(max(u.c.cfg.MaxAge, 0), cache.DefaultMaxAge)); !next.IsZero() {
			u.schedule(next)
		}
	}
	return s
}

// decodeLinks returns the links of a cluster, without their replicas and ages. As in
// replica.setCursor, a time in the future counts as the time at which it was first seen.
func decodeLinks(cluster *follow.Cluster, old []Link, now time.Time) []Link {
	links := make([]Link, len(cluster.Links))
	for i, l := range cluster.Links {
		cursor, _ := linkstate.DecodeCursor(l.Cursor) // on error, cursor.Error is set
		links[i] = Link{Name: l.Name, Heard: l.Heard, SourceRev: cursor.Source.Revision, Error: cursor.Error, cursor: &cursor}
		if l.Heard.After(now) {
			links[i].Heard = now
		}
		for _, o := range old {
			if o.Name == l.Name && !o.Heard.IsZero() && o.cursor.Heard.Equal(cursor.Heard) && o.Heard.Before(links[i].Heard) {
				links[i].Heard = o.Heard
			}
		}
	}
	return links
}
