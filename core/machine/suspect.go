package machine

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/pbwire"
	"github.com/musterhq/muster/internal/simbug"
)

// AlarmSuspect stands while a lease is suspect. etcd has no such alarm: it is told to those alone who ask for it by its number.
const AlarmSuspect pb.AlarmType = 100

// AlarmName is an alarm's name as people read it.
func AlarmName(t pb.AlarmType) string {
	if t == AlarmSuspect {
		return "SUSPECT"
	}
	return t.String()
}

// Suspicion is the body of a LeaseSuspect. It keeps leases that have run out: their keys stay until the leader expires them
// after all, or their owners renew them and the leader ends the suspicion. A lease is kept only if it has keys and
// all of them lie below one of the prefixes: whatever else hangs on leases, locks and elections say, ends on time. For
// the same reason a suspect lease takes no new keys: to who writes it is gone.
type Suspicion struct {
	Term  uint64 // it takes effect only if applied in this term
	Until int64  // unix seconds: when the leases go at the latest; 0 ends the suspicion
	Below []string
	// Mark begins the key that tells watchers of each suspect lease; the lease's id in 16 hexadecimal digits follows. The
	// key hangs on the lease and holds {"until_unix":N}.
	Mark string
	IDs  []int64
}

// Encode gives the body.
func (s *Suspicion) Encode() []byte {
	b := pbwire.AppendInt(nil, 1, int64(s.Term))
	b = pbwire.AppendInt(b, 2, s.Until)
	for _, p := range s.Below {
		b = pbwire.AppendBytes(b, 3, []byte(p))
	}
	b = pbwire.AppendBytes(b, 4, []byte(s.Mark))
	for _, id := range s.IDs {
		b = pbwire.AppendInt(b, 5, id)
	}
	return b
}

// ParseSuspicion reads the body of a LeaseSuspect.
func ParseSuspicion(b []byte) (s Suspicion, err error) {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return s, err
		}
		b = rest
		switch {
		case f.Num == 1 && f.Type == protowire.VarintType:
			s.Term = f.Uint
		case f.Num == 2 && f.Type == protowire.VarintType:
			s.Until = int64(f.Uint)
		case f.Num == 3 && f.Type == protowire.BytesType:
			s.Below = append(s.Below, string(f.Bytes))
		case f.Num == 4 && f.Type == protowire.BytesType:
			s.Mark = string(f.Bytes)
		case f.Num == 5 && f.Type == protowire.VarintType:
			s.IDs = append(s.IDs, int64(f.Uint))
		}
	}
	return s, nil
}

// MarkKey is the key that tells of a suspect lease.
func (s *Suspicion) MarkKey(id int64) []byte { return fmt.Appendf(nil, "%s%016x", s.Mark, uint64(id)) }

// MarkValue is what it holds.
func (s *Suspicion) MarkValue() []byte { return fmt.Appendf(nil, `{"until_unix":%d}`, s.Until) }

func (m *Machine) applySuspect(body []byte, term uint64, want bool) ([]byte, error) {
	s, err := ParseSuspicion(body)
	if err != nil {
		return nil, err
	}
	if s.Term != term {
		return nil, fmt.Errorf("%w: %d, now %d", ErrStaleTerm, s.Term, term)
	}
	w := m.begin()
	for _, id := range s.IDs {
		l, ok := m.leases.Lookup(id)
		if !ok || (l.Suspect != 0) == (s.Until != 0) || s.Until != 0 && !m.allBelow(id, s.Below) {
			continue
		}
		if s.Until != 0 {
			w.put(&putRequest{key: s.MarkKey(id), value: s.MarkValue(), lease: id})
			m.suspects++
		} else {
			w.deleteRange(s.MarkKey(id), nil, 0, nil)
			m.suspects--
		}
		m.content.drop(leaseDigest(l))
		l.Suspect = s.Until
		m.leases.Suspect(id, s.Until)
		m.content.add(leaseDigest(l))
		m.hash.fold(effectSuspect, uint64(id), uint64(s.Until))
		m.leaseEffects = append(m.leaseEffects, LeaseEffect{ID: id, Suspicion: true, Until: s.Until})
	}
	w.commit()
	return emptyReply(want), nil
}

// allBelow reports whether a lease has keys, all of them below one of the prefixes.
func (m *Machine) allBelow(id int64, prefixes []string) bool {
	if simbug.On(simbug.KeepsLocks) {
		return true
	}
	keys := m.leases.Keys(id)
	for _, k := range keys {
		if !Below(string(k), prefixes) {
			return false
		}
	}
	return len(keys) > 0
}

// Below reports whether a key begins with one of the prefixes.
func Below(key string, prefixes []string) bool {
	for _, p := range prefixes {
		if strings.HasPrefix(key, p) {
			return true
		}
	}
	return false
}

// tellSuspects raises the alarm with the first suspect lease and clears it with the last.
func (m *Machine) tellSuspects(member uint64) {
	if m.level < LeaseSuspect.Since() || (m.suspects > 0) == m.alarms.has(AlarmSuspect) {
		return
	}
	if m.suspects > 0 {
		m.setAlarm(RaisedAlarm{Member: member, Type: AlarmSuspect}, true)
		return
	}
	for _, a := range m.alarms {
		if a.Type == AlarmSuspect {
			m.setAlarm(a, false)
		}
	}
}
