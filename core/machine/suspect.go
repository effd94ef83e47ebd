package machine

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/base/simbug"
)

// AlarmSuspect is active while any expired lease is being kept (see Suspicion). etcd has no such
// alarm, so it is reported only to clients that request it by number.
const AlarmSuspect pb.AlarmType = 100

// AlarmName returns the display name of an alarm type.
func AlarmName(t pb.AlarmType) string {
	if t == AlarmSuspect {
		return "SUSPECT"
	}
	return t.String()
}

// A Suspicion is the body of a LeaseSuspect command, which keeps expired leases instead of revoking
// them. Such a lease is called suspect. Its keys stay until the leader revokes it with a
// LeaseExpire command. If the owner renews the lease first, the leader lifts the suspicion.
//
// A lease is kept only if it has keys, and each key has one of the prefixes in the field Below.
// Leases used for other purposes, such as locks and elections, therefore expire on time. To keep
// other keys off a suspect lease, a put treats that lease as not found.
type Suspicion struct {
	Term  uint64 // the command takes effect only in this term
	Until int64  // keep the leases at most until this Unix second; 0 lifts the suspicion
	Below []string
	// Mark is the prefix of the marker keys that announce suspect leases to watchers. The prefix is
	// followed by the lease ID in 16 hexadecimal digits. Each marker key is attached to its lease
	// and has the value {"until_unix":N}.
	Mark string
	IDs  []int64
}

// Encode returns the body of a LeaseSuspect command.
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

// ParseSuspicion decodes the body of a LeaseSuspect command.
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

// MarkKey returns the marker key of a suspect lease.
func (s *Suspicion) MarkKey(id int64) []byte { return fmt.Appendf(nil, "%s%016x", s.Mark, uint64(id)) }

// MarkValue returns the value of the marker keys.
func (s *Suspicion) MarkValue() []byte { return fmt.Appendf(nil, `{"until_unix":%d}`, s.Until) }

func (m *Machine) applySuspect(body []byte, term uint64, want bool) ([]byte, error) {
	s, err := ParseSuspicion(body)
	if err != nil {
		return nil, err
	}
	if s.Term != term {
		return nil, fmt.Errorf("%w: proposed in term %d, applied in term %d", ErrStaleTerm, s.Term, term)
	}
	w := m.begin()
	for _, id := range s.IDs {
		l, ok := m.leases.Lookup(id)
		if !ok || (l.Suspect != 0) == (s.Until != 0) || s.Until != 0 && !m.allKeysHavePrefix(id, s.Below) {
			continue
		}
		if s.Until != 0 {
			w.put(&putRequest{key: s.MarkKey(id), value: s.MarkValue(), lease: id})
			m.suspects++
		} else {
			w.deleteRange(s.MarkKey(id), nil, 0, nil)
			m.suspects--
		}
		m.content.remove(leaseDigest(l))
		l.Suspect = s.Until
		m.leases.Suspect(id, s.Until)
		m.content.add(leaseDigest(l))
		m.hash.fold(effectSuspect, uint64(id), uint64(s.Until))
		m.leaseEffects = append(m.leaseEffects, LeaseEffect{ID: id, Suspicion: true, Until: s.Until})
	}
	w.commit()
	return emptyReply(want), nil
}

// allKeysHavePrefix reports whether a lease has keys and each has one of the prefixes.
func (m *Machine) allKeysHavePrefix(id int64, prefixes []string) bool {
	if simbug.On(simbug.KeepsLocks) {
		return true
	}
	keys := m.leases.Keys(id)
	for _, k := range keys {
		if !HasAnyPrefix(string(k), prefixes) {
			return false
		}
	}
	return len(keys) > 0
}

// HasAnyPrefix reports whether key has one of the prefixes.
func HasAnyPrefix(key string, prefixes []string) bool {
	for _, p := range prefixes {
		if strings.HasPrefix(key, p) {
			return true
		}
	}
	return false
}

// updateSuspectAlarm raises AlarmSuspect while any lease is suspect, and clears it otherwise.
func (m *Machine) updateSuspectAlarm(member uint64) {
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
