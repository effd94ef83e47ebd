package lease_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

// modelLease is the state of one lease in the model.
type modelLease struct {
	ttl int64
	// The earliest and latest allowed expiry times. They differ only for a suspect lease, which is
	// one that is kept for a while after it has expired.
	deadline, latest time.Duration
	// checkpointAt is the time of the lease's next checkpoint, or 0 if it needs none.
	checkpointAt                           time.Duration
	expiring, recorded, recording, suspect bool
}

// modelLessor is a naive Lessor that scans all leases for every operation.
type modelLessor struct {
	leading bool
	leases  map[int64]*modelLease
}

// checkpointEvery is the checkpoint interval. The test's TTLs are up to 63 s.
const checkpointEvery = 20 * time.Second

func (m *modelLessor) add(id, ttl int64, now, left time.Duration) *modelLease {
	l := &modelLease{ttl: ttl, deadline: now + left, latest: now + left}
	if secs(ttl) > checkpointEvery {
		l.checkpointAt = now + checkpointEvery
	}
	m.leases[id] = l
	return l
}

// The method suspected marks the expired lease as suspect. The argument left is how long the lease
// is then kept. The lessor may expire the lease at any time in the last quarter of that period.
func (l *modelLease) suspected(now, left time.Duration) {
	l.suspect, l.deadline, l.latest = true, now+left*3/4, now+left
}

func secs(n int64) time.Duration { return time.Duration(n) * time.Second }

// expired compares the result of Lessor.Expired with the model.
func (m *modelLessor) expired(got []int64, now time.Duration, limit int) error {
	if len(got) > limit {
		return errors.New("that is too many")
	}
	for _, id := range got {
		if l := m.leases[id]; l == nil || l.expiring || l.deadline > now {
			return fmt.Errorf("lease %d has expired: %+v", id, l)
		}
	}
	// due lists, in order, the leases that must expire now. A suspect lease has no exact expiry
	// time, so it is included only if Expired returned fewer leases than the limit.
	var due []int64
	for id, l := range m.leases {
		if !l.expiring && l.latest <= now && (!l.suspect || len(got) < limit) {
			due = append(due, id)
		}
	}
	slices.SortFunc(due, func(a, b int64) int {
		return cmp.Or(cmp.Compare(m.leases[a].deadline, m.leases[b].deadline), cmp.Compare(a, b))
	})
	ordinary := func(ids []int64) []int64 {
		return slices.DeleteFunc(slices.Clone(ids), func(id int64) bool { return m.leases[id].suspect })
	}
	first := ordinary(due)
	if first = first[:min(len(first), len(ordinary(got)))]; !slices.Equal(ordinary(got), first) {
		return fmt.Errorf("%d leases have expired; the first ones are %d", got, first)
	}
	for _, id := range due {
		if len(got) < limit && !slices.Contains(got, id) {
			return fmt.Errorf("%d leases have expired, want %d: %+v", got, id, m.leases[id])
		}
	}
	for _, id := range got {
		m.leases[id].expiring = true
	}
	return nil
}

func (m *modelLessor) renew(id int64, now time.Duration) error {
	l, ok := m.leases[id]
	switch {
	case !m.leading:
		return lease.ErrNotLeading
	case !ok:
		return lease.ErrNotFound
	case l.expiring:
		return lease.ErrExpiring
	case l.suspect:
		return lease.ErrSuspect
	case l.recorded || l.recording:
		return lease.ErrCheckpointed
	}
	l.deadline = max(l.deadline, now+secs(l.ttl))
	l.latest = l.deadline
	return nil
}

// checkpoints returns the leases that are due for a checkpoint.
func (m *modelLessor) checkpoints(now time.Duration, limit int) (out []lease.Lease) {
	ids := slices.SortedFunc(maps.Keys(m.leases), func(a, b int64) int {
		return cmp.Or(cmp.Compare(m.leases[a].checkpointAt, m.leases[b].checkpointAt), cmp.Compare(a, b))
	})
	for _, id := range ids {
		l := m.leases[id]
		for len(out) < limit && l.checkpointAt != 0 && l.checkpointAt <= now {
			l.checkpointAt = now + checkpointEvery
			left := int64((l.deadline - now + time.Second - 1) / time.Second)
			if l.deadline > now && left < l.ttl && !l.suspect && !l.expiring && !l.recording {
				l.recording = true
				out = append(out, lease.Lease{ID: id, TTL: l.ttl, Remaining: left})
			}
		}
	}
	return out
}

const (
	promote = iota
	grant
	revoke
	renew
	expire
	undo
	note
	noted
	wait
	suspect
	trust
	abandon
	operations
)

// playLessor calls a lessor's methods in arbitrary order and compares it with the model.
func playLessor(_ *testing.T, h *modeltest.History) error {
	var now time.Duration
	l := lease.NewLessor(lease.Config{
		ExpiryRate: 1 << 30, CheckpointInterval: checkpointEvery,
		Kept: func(until int64) time.Duration { return secs(until) - now },
	})
	m := &modelLessor{leases: map[int64]*modelLease{}}
	table := map[int64]lease.Lease{} // replicated, so it survives leader changes
	term := uint64(1)
	for s, more := h.Next(); more; s, more = h.Next() {
		id, arg := 1+int64(s[1])%6, int64(s[2])%64
		old, exists := table[id]
		ours := m.leases[id]
		switch s[0] % operations {
		case promote:
			if s[3]%4 != 0 && m.leading {
				continue
			}
			if s[3]%16 == 4 {
				h.Logf("at %v: another member leads", now)
				l.Demote()
				m.leading, m.leases = false, nil
				if _, some := l.NextDeadline(); some || l.Term() != 0 {
					return fmt.Errorf("unexpected lessor state: term %d, has a deadline = %v", l.Term(), some)
				}
				break
			}
			h.Logf("at %v: promote with an extension of %v", now, secs(id))
			term++
			l.Promote(now, term, tableOf(maps.Values(table)), secs(id))
			m.leading, m.leases = true, map[int64]*modelLease{}
			for lid, le := range table {
				ttl := le.TTL
				if le.Remaining > 0 {
					ttl = min(ttl, le.Remaining)
				}
				n := m.add(lid, le.TTL, now, secs(ttl)+secs(id))
				n.recorded = le.Remaining > 0
				if le.Suspect != 0 {
					n.suspected(now, max(secs(le.Suspect)-now, 0))
				}
			}
		case grant:
			if exists {
				continue
			}
			h.Logf("at %v: grant %d, %d s", now, id, arg)
			table[id] = lease.Lease{ID: id, TTL: arg}
			l.Granted(id, arg, now)
			if m.leading {
				m.add(id, arg, now, secs(arg))
			}
		case revoke:
			h.Logf("at %v: revoke %d", now, id)
			delete(table, id)
			delete(m.leases, id)
			l.Revoked(id)
			if s[3]%16 == 1 {
				h.Logf("at %v: grant and revoke enough leases to sweep the heaps", now)
				for passing := range int64(80) {
					l.Granted(100+passing, 21+passing%40, now)
					l.Revoked(100 + passing)
				}
			}
		case renew:
			ttl, err := l.Renew(id, now)
			h.Logf("at %v: renew %d: %d, %v", now, id, ttl, err)
			if want := m.renew(id, now); !errors.Is(err, want) || err == nil && ttl != old.TTL {
				return fmt.Errorf("want %d s, %w", old.TTL, want)
			}
		case expire:
			limit := 1 + int(arg)%4
			got := l.Expired(now, limit)
			h.Logf("at %v: up to %d that have expired: %d", now, limit, got)
			if err := m.expired(got, now, limit); err != nil {
				return err
			}
		case undo:
			if s[3]%2 == 1 {
				h.Logf("at %v: the checkpoint of %d failed", now, id)
				l.CheckpointDone(id)
				if ours != nil {
					ours.recording = false
				}
				break
			}
			h.Logf("at %v: the expiry of %d failed", now, id)
			l.ExpiryDone(id)
			if ours != nil {
				ours.expiring = false
			}
		case note:
			limit := 1 + int(arg)%4
			got := l.Checkpoints(now, limit)
			h.Logf("at %v: up to %d checkpoints: %+v", now, limit, got)
			if want := m.checkpoints(now, limit); !slices.Equal(got, want) {
				return fmt.Errorf("want %+v", want)
			}
		case noted:
			if !exists {
				continue
			}
			if s[3]%2 == 1 {
				arg = 0
			}
			h.Logf("at %v: checkpoint %d s for %d", now, arg, id)
			old.Remaining = arg
			table[id] = old
			l.Checkpointed(id, arg)
			if ours != nil {
				ours.recorded, ours.recording = arg > 0, ours.recording && arg == 0
			}
		case suspect, trust:
			if !exists {
				continue
			}
			old.Suspect = 0
			if s[0]%operations == suspect {
				old.Suspect = 1 + int64(now/time.Second) + arg
			}
			h.Logf("at %v: %d is suspect until %d s", now, id, old.Suspect)
			table[id] = old
			l.Suspected(id, old.Suspect, now)
			if ours == nil {
				continue
			}
			ours.suspect = false
			if old.Suspect != 0 {
				ours.suspected(now, secs(old.Suspect)-now)
			} else {
				ours.deadline, ours.latest = now+secs(old.TTL), now+secs(old.TTL)
			}
		case abandon:
			h.Logf("at %v: abandon %d", now, id)
			l.Abandon(id, now)
			if ours != nil && ours.suspect {
				ours.deadline, ours.latest = min(ours.deadline, now), min(ours.latest, now)
			}
		default:
			now += time.Duration(id*arg) * 100 * time.Millisecond
			if s[3]%2 == 1 {
				// Round the time, so that deadlines coincide.
				now = now.Truncate(5*time.Second) + 5*time.Second
			}
		}
		if err := compareLessor(l, m, now); err != nil {
			return fmt.Errorf("at %v: %w", now, err)
		}
	}
	return nil
}

// playBreaker expires groups of registrations and checks each time whether the breaker trips.
func playBreaker(_ *testing.T, h *modeltest.History) error {
	var now time.Duration
	var lost []lease.Loss
	b := lease.Breaker{Share: 0.3, Least: 5, Owners: 3}
	for s, more := h.Next(); more; s, more = h.Next() {
		now += time.Duration(s[0]%32) * time.Second
		var risk []lease.Loss
		sum, gone, of := 0, 0, 0
		for i := range int(s[1] % 5) {
			risk = append(risk, lease.Loss{At: now, Registrations: 1 + int(s[2]>>i&3)})
			sum += risk[i].Registrations
		}
		for _, l := range lost {
			if now-l.At <= time.Minute {
				gone += l.Registrations
				of++
			}
		}
		total := sum + int(s[3]%64) // excludes registrations that have already expired
		trips := b.Trips(now, risk, total)
		h.Logf("at %v: %d of %d are at risk, on %d leases: trips %v", now, sum, total, len(risk), trips)
		if want := len(risk)+of >= 3 && sum+gone >= 5 && float64(sum+gone) > 0.3*float64(total+gone); trips != want {
			return fmt.Errorf("want %v: %d registrations expired with %d leases in the last minute", want, gone, of)
		}
		if !trips {
			for _, l := range risk {
				b.RecordLoss(l)
			}
			lost = append(lost, risk...)
		}
	}
	return nil
}

func TestBreakerMatchesTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 40, Runs: 500}, playBreaker)
}

// compareLessor compares the state that a lessor reports with the model.
func compareLessor(l *lease.Lessor, m *modelLessor, now time.Duration) error {
	next, some := l.NextDeadline()
	for id, le := range m.leases {
		want := max(le.deadline-now, 0)
		if le.suspect {
			want = 0
		}
		if left, ok := l.Remaining(id, now); !ok || left != want {
			return fmt.Errorf("lease %d has %v left (%v), want %v", id, left, ok, want)
		}
		if l.Suspect(id) != le.suspect {
			return fmt.Errorf("lease %d is suspect: %v, want %v", id, l.Suspect(id), le.suspect)
		}
		if !le.expiring && (!some || next > le.latest) {
			return fmt.Errorf("the next deadline is %v (%v), but lease %d is due at %v", next, some, id, le.latest)
		}
	}
	if _, ok := l.Remaining(99, now); ok {
		return errors.New("a lease that never was has time left")
	}
	late := map[int64]bool{}
	l.Overdue(now, func(id int64) { late[id] = true })
	for id, le := range m.leases {
		if want := le.suspect || le.deadline-now < secs(le.ttl)/2; late[id] != want {
			return fmt.Errorf("lease %d: overdue = %v, want %v", id, late[id], want)
		}
	}
	if l.Len() != len(m.leases) {
		return fmt.Errorf("%d leases, want %d", l.Len(), len(m.leases))
	}
	return nil
}

func TestLessorMatchesTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 120, Runs: 1200}, playLessor, simbug.TrustUntimed)
}

func FuzzLessor(f *testing.F) {
	f.Add([]byte{promote, 0, 0, 0, grant, 0, 5, 0, wait, 5, 40, 0, expire, 0, 3, 0, undo, 0, 0, 0, renew, 0, 0, 0, revoke, 0, 0, 0})
	f.Add([]byte{promote, 0, 0, 0, grant, 0, 9, 0, suspect, 0, 60, 0, trust, 0, 0, 0, wait, 5, 60, 0, expire, 0, 3, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		h := modeltest.Of(b, 700)
		if err := playLessor(t, h); err != nil {
			t.Fatalf("%v\n%s", err, h.Log())
		}
	})
}
