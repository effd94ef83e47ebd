package sweep

import (
	"context"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// absences measures how long each ephemeral host has been without a lease that has not expired.
// Outages do not count: each leader starts at zero, and a round counts for at most maxRound, in case the
// process was paused. A host keeps its name during its suspect time, unless a successor waits for it;
// see successors.go.
type absences struct {
	term  uint64
	last  time.Time     // of the previous round
	skew  time.Duration // how far the leader's clock is ahead of the majority's
	hosts map[auth.HostKey]absence
	// expired holds the leases that are in their suspect time, by the number of their host.
	expired map[uint32][]int64
}

type absence struct {
	lasted time.Duration
	// seen is set if the host has had a lease, so that its record is not a predecessor's.
	seen bool
}

const maxRound = 4 * roundEvery

// due advances to the time now, and returns the changes that free and forget the hosts in v.
func (a *absences) due(v *machine.View, now time.Time) (changes []*auth.Change) {
	before, round := a.hosts, min(now.Sub(a.last), maxRound)
	a.last, a.hosts, a.expired = now, nil, map[uint32][]int64{}
	for lease := range expiredLeases(v) {
		if number, ok := keyspace.LeaseOwner(lease); ok {
			a.expired[number] = append(a.expired[number], lease)
		}
	}

	for _, id := range v.Auth.Identities() {
		if id.Ephemeral == 0 || id.Revoked != 0 {
			continue
		}
		key := auth.HostKey{User: id.User(), Key: id.Key}
		if id.Freed != 0 {
			if now.Sub(time.Unix(0, id.Freed))-max(a.skew, 0) >= hostrecord.Retention {
				changes = append(changes, &auth.Change{Forget: new(key)})
			}
			continue
		}
		h, known := before[key]
		switch leased, left := observeHost(v, id); {
		case known && len(a.expired[id.Number]) > 0:
			h.lasted += round
		case leased:
			h = absence{seen: true}
		case left && h.seen || h.lasted >= id.Ephemeral:
			changes = append(changes, &auth.Change{Free: new(key)})
		case known:
			h.lasted += round
		}
		if a.hosts == nil {
			a.hosts = make(map[auth.HostKey]absence, len(before))
		}
		a.hosts[key] = h
	}
	return changes
}

// observeHost reports whether a host holds a lease, and otherwise whether its record says that it has
// left. The record may name a lease from before the host enrolled.
func observeHost(v *machine.View, id *enroll.Identity) (leased, left bool) {
	if v.HoldsLease(id) {
		return true, false
	}
	r, ok := v.KV.Get([]byte(hostrecord.HostKey(id.Name)))
	if !ok {
		return false, false
	}
	h, err := hostrecord.Decode[hostrecord.Host](r.Value())
	_, leased = v.Leases.Lookup(h.Lease)
	return leased, err == nil && h.State(leased, false) == hostrecord.Left
}

// releaseNames frees and forgets ephemeral hosts. What it cannot finish is due again in the next round.
func (s *Sweeper) releaseNames(ctx context.Context, now time.Time) {
	v := s.node.View()
	if term := s.node.Term(); term != s.absent.term || !v.Auth.Enabled {
		s.absent = absences{term: term, skew: s.absent.skew}
	}
	if !v.Auth.Enabled { // leases then have no owners
		return
	}
	for _, id := range v.Auth.Identities() {
		if id.Ephemeral == 0 || !id.IsActive() || s.absent.knows(id) {
			continue
		}
		if err := s.endInheritedDrain(ctx, v, id); err != nil {
			s.log.Warn("cannot end the drain of a host's predecessor: run 'muster ctl node resume'", "node", id.Name, "error", err)
		}
	}
	for _, c := range s.absent.due(v, now) {
		if _, err := s.node.Propose(ctx, machine.Enrollment, c.Encode(), "", 0); err != nil {
			return
		}
		if c.Free != nil {
			s.log.Info("freed the name of an ephemeral host that is gone", "user", c.Free.User)
		}
	}
	s.yieldNames(ctx, v)
}

func (a *absences) knows(id *enroll.Identity) bool {
	_, known := a.hosts[auth.HostKey{User: id.User(), Key: id.Key}]
	return known
}

// isLongEnough reports whether an ephemeral host has been absent for long enough to lose its name.
func (a *absences) isLongEnough(id *enroll.Identity) bool {
	return id.Ephemeral > 0 && a.hosts[auth.HostKey{User: id.User(), Key: id.Key}].lasted >= id.Ephemeral
}
