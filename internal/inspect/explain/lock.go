package explain

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/interval"
)

// lockStory replays a line.
type lockStory struct {
	*story
	line *Line
	loss *Event // how the last holder lost or released the lock
}

// Lock explains a lock, an election or a semaphore. The error is ErrLongLine.
func Lock(src Source, name string) (Timeline, error) {
	if src.At.Count(LineKeys(name)) > maxPlaces {
		return Timeline{}, ErrLongLine
	}
	s := &lockStory{story: newStory(src)}
	s.collect(s.At, LineKeys(name), nil)
	if limit := interval.Point([]byte(name)); s.Readable(limit) && number(s.At.Get([]byte(name))) > 0 {
		s.collect(s.At, limit, nil)
	}
	var err error
	if s.line, err = ReadLine(s.moment(s.floor), name, s.Readable); err != nil {
		return Timeline{}, err
	}
	var arrivals []int64
	for _, p := range s.line.Places {
		arrivals = append(arrivals, p.CreateRevision())
	}
	s.recall(arrivals...)
	for _, changes := range s.revisions() {
		s.replay(changes)
	}
	s.summarise()
	return s.finish(), nil
}

// holder names the client behind a place. If that would not tell it from others on its host, it names the place's key.
func (s *lockStory) holder(place mvcc.Record) string {
	if _, ok := PlaceInLine(place); !ok || parseAddress(s.memory.Writes[place.CreateRevision()].Address).Port() == 0 {
		return string(place.Key())
	}
	return cmp.Or(s.memory.Writer(place.CreateRevision()).Client(), string(place.Key()))
}

// replay applies the changes of one revision.
func (s *lockStory) replay(changes []change) {
	l, rev := s.line, changes[0].rev()
	held, changed := map[string]bool{}, map[string]mvcc.Record{}
	for _, p := range l.Places[:l.Holders()] {
		held[string(p.Key())] = true
	}
	for _, c := range changes {
		changed[c.key()] = c.now
		switch {
		case c.key() == l.Name:
			l.Limit = number(c.now)
		case c.deleted() && held[c.key()]:
			e := s.departure(c)
			s.Events, s.loss = append(s.Events, e), &e
		case c.deleted():
			s.Events = append(s.Events, s.event(rev, info, "lock.gave_up", "holder", s.holder(c.old)))
		case c.old == nil:
			l.Places = append(l.Places, c.now)
		case !bytes.Equal(c.old.Value(), c.now.Value()):
			s.Events = append(s.Events, s.event(rev, info, "lock.proclaimed", "holder", s.holder(c.now), "value", c.now.Value()))
		}
	}
	for i, p := range l.Places {
		if now, ok := changed[string(p.Key())]; ok {
			l.Places[i] = now
		}
	}
	l.Places = slices.DeleteFunc(l.Places, func(p mvcc.Record) bool { return p.Version() == 0 })
	holders := l.Holders()
	for i, p := range l.Places {
		switch arrived := p.CreateRevision() == rev; {
		case i < holders && !held[string(p.Key())]:
			e := s.event(rev, good, "lock.acquired", "holder", s.holder(p), "token", p.CreateRevision())
			if !arrived {
				e.By = nil // the revision is the predecessor's
			}
			s.Events = append(s.Events, e)
		case arrived:
			s.Events = append(s.Events, s.event(rev, info, "lock.queued", "holder", s.holder(p), "ahead", i))
		}
	}
}

// departure tells how a holder's key went.
func (s *lockStory) departure(c change) Event {
	took, ended, holder := s.memory.Writes[c.old.CreateRevision()], s.memory.Writes[c.rev()], s.holder(c.old)
	etcd, recipe := PlaceInLine(c.old)
	same, other := compareClients(took, ended)
	// The Go recipes release by a transaction, so a plain delete of one of their keys is not a release.
	foreignDelete := recipe && !etcd && ended.How == journal.Delete && parseAddress(took.Address).Port() != 0
	switch {
	case ended.How == journal.Expire:
		return s.expiry(c, "lock.expired", "holder", holder)
	case same:
		return s.event(c.rev(), info, "lock.released", "holder", holder)
	case other && ended.How == journal.Revoke:
		return s.event(c.rev(), bad, "lock.revoked", "holder", holder)
	case other || foreignDelete:
		return s.event(c.rev(), bad, "lock.stolen", "holder", holder)
	}
	return s.event(c.rev(), info, "lock.ended", "holder", holder)
}

// compareClients tells whether two writes came over the same connection, or from different clients. Neither holds if the journal lacks
// one, or if one user on one host used two members or HTTP: a single client then has several connections.
func compareClients(a, b journal.Write) (same, other bool) {
	if a.User != "" && b.User != "" && a.User != b.User {
		return false, true
	}
	x, y := parseAddress(a.Address), parseAddress(b.Address)
	if !x.IsValid() || !y.IsValid() {
		return false, false
	}
	oneMember := a.Member == b.Member && x.Port() != 0 && y.Port() != 0
	return oneMember && x == y, x.Addr() != y.Addr() || oneMember && x != y
}

// parseAddress gives the port 0 for an HTTP client, and no valid address for a client on a socket file or in the member's process.
func parseAddress(s string) netip.AddrPort {
	if host, err := netip.ParseAddr(s); err == nil {
		return netip.AddrPortFrom(host, 0)
	}
	address, _ := netip.ParseAddrPort(s)
	return address
}

func (s *lockStory) summarise() {
	l, holders := s.line, s.line.Holders()
	for _, p := range l.Places[:min(holders, s.Limit)] {
		s.find(nil, "lock.held", "name", l.Name, "holder", s.holder(p), "token", p.CreateRevision(), "waiters", len(l.Places)-holders)
	}
	switch {
	case holders == 0 && len(s.Events) == 0:
		s.find(nil, "lock.unknown", "name", l.Name)
	case holders == 0:
		s.find(s.loss, "lock.free", "name", l.Name)
	case s.loss != nil:
		s.find(s.loss, "lock.previous", "holder", s.loss.Args["holder"])
	}
}
