package node

import (
	"errors"
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

const (
	oneTick   = 100 * time.Millisecond
	noteEvery = 2 * time.Second
	shortKeep = 6 * time.Second
)

// countdown is one lease in the model.
type countdown struct {
	lease.Lease
	// bounds of the remaining time; they differ only if the lease is kept past its expiry
	left, most time.Duration
	look       time.Duration // time until the next TTL checkpoint
	hurried    bool          // the last term was short, and the lease has not been renewed since
	// the lease has a registration, so it is kept for a while after it expires
	registered bool
}

func (l *countdown) ttl() time.Duration { return time.Duration(l.TTL) * time.Second }

func (l *countdown) set(left time.Duration) { l.left, l.most = left, left }

func (l *countdown) keep(wall time.Duration) {
	l.most = max(time.Duration(l.Suspect)*time.Second-wall, 0)
	l.left = l.most * 3 / 4
}

// countdowns models remaining lease times exactly, across pauses and leader changes.
type countdowns struct {
	*trio
	leases           map[int64]*countdown
	renewed, expired uint64
	led, unrecorded  time.Duration // since the last election and the last TTL checkpoint
}

// pass advances the leases by one tick of length d. If renewalWaits is set, a renewal is pending,
// and no lease expires.
func (m *countdowns) pass(d time.Duration, renewalWaits bool) {
	m.tick()
	m.led, m.unrecorded = m.led+d, m.unrecorded+d
	for id, l := range m.leases {
		l.left, l.most, l.look = l.left-d, l.most-d, l.look-d
		if l.look <= 0 && (l.hurried || l.ttl() > noteEvery) {
			l.look = noteEvery
			if l.hurried {
				l.look = min(max(m.led, time.Second), noteEvery)
			}
			left := int64((l.left + time.Second - 1) / time.Second)
			if l.Suspect == 0 && left > 0 && (left < l.TTL || l.hurried) {
				l.Remaining, m.unrecorded = min(left, l.TTL), 0
			}
		}
		// expireEmpty ends a suspect lease that has no registration. It runs only once a second, so
		// allow for that delay.
		if l.Suspect != 0 && !l.registered {
			l.left, l.most = min(l.left, 0), min(l.most, 2*time.Second)
		}
		_, there := m.views[1].Leases.Lookup(id)
		switch {
		case l.left > 0, l.Suspect == 0 && renewalWaits, there && (l.most > 0 || renewalWaits):
		case l.Suspect == 0 && l.registered:
			l.Suspect = int64((m.epoch + m.now + shortKeep) / time.Second)
			l.keep(m.epoch + m.now)
		default:
			delete(m.leases, id)
			m.expired++
		}
	}
}

func (m *countdowns) ask(at uint64, id int64, peek bool) error {
	l, ticket := m.leases[id], m.nextID()
	if peek {
		m.steps[at].Remaining(ticket, id)
	} else {
		m.steps[at].Renew(ticket, id)
	}
	m.settle()
	var want Completion
	switch {
	case l == nil:
		want.Err = ErrLeaseNotFound
	case peek && l.Suspect != 0:
		want.Lease = leaseReply{ttl: l.TTL}
	case peek:
		want.Lease = leaseReply{ttl: l.TTL, remaining: int64(l.left / time.Second)}
	default:
		if l.Suspect != 0 {
			if d, early := m.done[ticket]; early {
				return fmt.Errorf("got %+v while it is suspect", d)
			}
			m.pass(oneTick, true)
			l.left = 0
			defer m.pass(oneTick, false)
		}
		l.Suspect, l.Remaining, want.Lease = 0, 0, leaseReply{ttl: l.TTL}
		l.set(max(l.left, l.ttl()))
		l.hurried = false
		m.renewed++
	}
	if got, ok := m.done[ticket]; !ok || got.Lease != want.Lease || !errors.Is(got.Err, want.Err) {
		return fmt.Errorf("got %+v (%t), want %+v", got, ok, want)
	}
	return nil
}

func (m *countdowns) newLeader(id uint64) {
	m.elect(id)
	hurried, credit := m.led < noteEvery, min(max(m.unrecorded, 0), time.Second)
	m.led = 0
	for _, l := range m.leases {
		l.look, l.hurried = noteEvery, hurried
		if hurried {
			l.look = max(time.Second-credit, 1)
		}
		switch {
		case l.Suspect != 0:
			l.keep(m.epoch + m.now)
		case l.Remaining > 0 && hurried:
			l.set(time.Duration(l.Remaining)*time.Second - credit)
		case l.Remaining > 0:
			l.set(time.Duration(l.Remaining+1) * time.Second)
		default:
			l.set(l.ttl() + time.Second)
		}
	}
}

func (m *countdowns) agree() error {
	var renewed, expired uint64
	for at, s := range m.steps {
		for id, l := range m.leases {
			if got, _ := m.views[at].Leases.Lookup(id); got != l.Lease {
				return fmt.Errorf("%v: member %d has %+v, want %+v", m.now, at, got, *l)
			}
		}
		clocks := 0
		if s.Leader() == at {
			clocks = len(m.leases)
		}
		if n := m.views[at].Leases.Len(); n != len(m.leases) || s.leases.lessor.Len() != clocks {
			return fmt.Errorf("%v: member %d has %d leases and %d clocks, want %d and %d", m.now, at, n, s.leases.lessor.Len(), len(m.leases), clocks)
		}
		if n, _ := retained(s); n+len(s.leases.pendingExpiries) > 0 || s.leases.proposing() {
			return fmt.Errorf("%v: member %d has pending lease work", m.now, at)
		}
		renewed, expired = renewed+s.leases.renewed, expired+s.leases.expired
	}
	if renewed != m.renewed || expired != m.expired {
		return fmt.Errorf("%d renewals and %d expiries were counted, want %d and %d", renewed, expired, m.renewed, m.expired)
	}
	return nil
}

// keepingAll configures a stepper so that every lease with a registration becomes suspect (is kept
// for a while) when it expires.
func keepingAll(c *StepperConfig) {
	c.Leases.CheckpointInterval = noteEvery
	c.Suspects = SuspectConfig{Below: []string{"instance/", "health/", "suspect/"}, Mark: "suspect/", Keep: shortKeep}
}

func playCountdowns(t *testing.T, h *modeltest.History) error {
	first, _ := h.Next()
	m := &countdowns{trio: newGroup(t, min(1+uint64(first[0]%8), 3), keepingAll), leases: map[int64]*countdown{}}
	m.now, m.epoch = 10*time.Minute, 1000*time.Hour
	m.led, m.unrecorded = m.now, m.now
	m.ticks(3)
	for s, more := h.Next(); more; s, more = h.Next() {
		id, at := 1+int64(s[1]%3), 1+uint64(s[2])%m.size
		l, key := m.leases[id], fmt.Appendf(nil, "instance/%d", id)
		var err error
		switch op := s[0] % 16; {
		case op < 3 && l == nil:
			l = &countdown{ID: id, TTL: 2 + int64(s[3]%5), look: noteEvery, registered: op > 0}
			h.Logf("%v: granted %+v", m.now, *l)
			l.set(l.ttl())
			m.leases[id] = l
			m.grant(id, l.TTL)
			if l.registered {
				m.do(machine.Put, &pb.PutRequest{Key: key, Lease: id})
			}
		case op < 6:
			// If the lease may expire at any moment, query it without renewing it.
			peek := op < 3 || s[3] < 32 || l != nil && l.Suspect != 0 && (l.left <= oneTick || !l.registered)
			h.Logf("%v: member %d asks for %d, renewing it: %t", m.now, at, id, !peek)
			err = m.ask(at, id, peek)
		case op == 6 && s[3] < 64:
			h.Logf("%v: %d is revoked", m.now, id)
			m.do(machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: id})
			delete(m.leases, id)
		case op == 6 && l != nil:
			h.Logf("%v: %d loses its registration", m.now, id)
			m.do(machine.DeleteRange, &pb.DeleteRangeRequest{Key: key})
			l.registered = false
		case op == 7 && m.steps[at].Leader() != at:
			h.Logf("%v: member %d leads", m.now, at)
			m.newLeader(at)
		case op == 8:
			gap := time.Duration(10+s[3]%4) * oneTick
			h.Logf("%v: all pause for %v", m.now, gap)
			m.now += gap - oneTick
			if gap > time.Second {
				// The pause is not deducted from the leases' remaining time, and each lease is
				// extended by one election timeout.
				gap = -time.Second
			}
			m.pass(gap, false)
		default:
			for n := s[3] % 16; n > 0 && err == nil; n-- {
				m.pass(oneTick, false)
				err = m.agree()
			}
		}
		if err := errors.Join(err, m.agree()); err != nil {
			return err
		}
	}
	return nil
}

func TestLeasesLastToTheTickAsTheModelSays(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 120, Runs: 40}, playCountdowns)
}
