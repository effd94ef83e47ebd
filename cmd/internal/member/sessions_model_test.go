package member

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// TestSessionLocksMatchTheModel interleaves clients with two leaders, of which one may be deposed.
// Each of them reads in one step and writes in a later one, or crashes in between. The model allows
// the leaders to act late, but never early, and requires that they act in the end.
func TestSessionLocksMatchTheModel(t *testing.T) {
	slot.Parallel(t)
	modeltest.Check(t, modeltest.Size{Steps: 300, Runs: 15}, func(t *testing.T, h *modeltest.History) (err error) {
		synctest.Test(t, func(t *testing.T) {
			m := &lockModel{sessionFixture: openSessionFixture(t), history: h, sessions: map[string]*modelSession{}}
			m.leaders = [2]*sessionReaper{m.newReaper(), m.newReaper()}
			for step, ok := h.Next(); ok && err == nil; step, ok = h.Next() {
				m.play(step)
				err = m.compare()
			}
			if err == nil {
				err = m.finish()
			}
		})
		return err
	})
}

type modelSession struct {
	consulstate.Session
	ended time.Time
}

type modelKey struct {
	value, flags, holder string // value is empty if the key does not exist
	index                uint64
	freeAt               time.Time // the earliest end of the lock delay
}

type lockModel struct {
	*sessionFixture
	history  *modeltest.History
	sessions map[string]*modelSession
	current  [3]string // each client's session
	keys     [2]modelKey
	commits  [3]func() // each client's next write
	leaders  [2]*sessionReaper
	planned  [2][]reapChange
	writes   int
	err      error
}

func modelKeyName(k int) string { return fmt.Sprint("k", k) }

func (m *lockModel) play(s modeltest.Step) {
	client, k, leader := int(s[1])%len(m.current), int(s[2])%len(m.keys), int(s[1])%len(m.leaders)
	key, id := modelKeyName(k), m.current[client]
	m.writes++
	value := fmt.Sprint("v", m.writes)
	switch op := s[0] % 20; {
	case op < 8 && m.commits[client] != nil:
		m.commits[client]()
		m.commits[client] = nil
	case op < 8 && id == "":
		delays := []time.Duration{0, time.Millisecond, 2 * time.Second}
		session := consulstate.Session{LockDelay: delays[s[2]%3], Delete: s[3]%2 == 0}
		m.history.Logf("create %s %+v", value, session)
		m.current[client], m.sessions[value] = value, &modelSession{Session: session}
		m.session(value, session)
	case op < 8:
		m.commits[client] = m.prepare(id, k, value, op < 7)
	case op < 10 && id != "":
		m.history.Logf("end %s, by destroying it: %v", id, op == 8)
		m.current[client], m.sessions[id].ended = "", time.Now()
		if op == 8 {
			m.session(id, consulstate.Session{Ending: true})
		} else {
			m.remove(keyspace.ConsulSessions + id)
		}
	case op == 10 && s[3]%3 == 0:
		m.history.Logf("delete %s", key)
		m.remove(key)
		m.keys[k] = modelKey{freeAt: m.keys[k].freeAt}
	case op == 10:
		m.history.Logf("put %s, with flags: %v", key, s[3]%3 == 1)
		ops := []sdk.Op{sdk.OpPut(key, []byte(value))}
		m.keys[k].value, m.keys[k].flags = value, ""
		if s[3]%3 == 1 {
			ops, m.keys[k].flags = append(ops, sdk.OpPut(keyspace.ConsulFlags+key, []byte(value))), value
		}
		m.done(m.client.Txn(m.Context(), sdk.Txn{Then: ops}))
	case op < 13:
		m.history.Logf("%d ms pass", 5*int(s[3]))
		m.pass(5 * time.Duration(s[3]) * time.Millisecond)
	case op == 13 && s[3]%2 == 0:
		m.history.Logf("leader %d crashes", leader)
		m.leaders[leader], m.planned[leader] = m.newReaper(), nil
	case op == 13:
		m.history.Logf("compact")
		_ = m.client.Compact(m.Context(), m.rev()) // fails if nothing was written since the last time
	case len(m.planned[leader]) == 0:
		m.history.Logf("leader %d plans", leader)
		_, m.planned[leader] = m.leaders[leader].plan(m.Context())
		slices.SortFunc(m.planned[leader], func(a, b reapChange) int { return strings.Compare(a.record, b.record) })
	case leader == 0 || s[2]%8 == 0: // the writes of the other leader arrive long after its reads
		n := 1 + int(s[3])%len(m.planned[leader])
		m.history.Logf("leader %d makes %d changes", leader, n)
		if !m.leaders[leader].commit(m.Context(), m.planned[leader][:n]) {
			m.err = fmt.Errorf("a change was refused: %v", m.planned[leader][:n])
		}
		m.planned[leader] = m.planned[leader][n:]
	}
}

// prepare reads what an agent needs to acquire or release a key, and returns the write.
func (m *lockModel) prepare(id string, k int, value string, acquire bool) func() {
	key, v := modelKeyName(k), m.member.View()
	l, keyRev, recordRev := lockOf(v, key)
	session, _ := v.KV.Get([]byte(keyspace.ConsulSessions + id))
	next, ok := l.Release(id)
	if acquire {
		next, ok = l.Acquire(id, m.sessions[id].Session)
	}
	m.history.Logf("%s reads %s to acquire it: %v", id, key, acquire)
	if !ok {
		return nil
	}
	txn := sdk.Txn{
		If: []sdk.Cmp{
			sdk.CmpMod(key, "=", keyRev), sdk.CmpMod(keyspace.ConsulLocks+key, "=", recordRev), sdk.CmpMod(keyspace.ConsulSessions+id, "=", session.ModRevision()),
		},
		Then: []sdk.Op{sdk.OpPut(key, []byte(value)), sdk.OpPut(keyspace.ConsulFlags+key, []byte(value)), sdk.OpPut(keyspace.ConsulLocks+key, consulstate.Encode(next))},
	}
	return func() {
		res, err := m.client.Txn(m.Context(), txn)
		m.ok(err)
		m.history.Logf("%s writes %s: %v", id, key, res.Succeeded)
		if !res.Succeeded {
			return
		}
		want := &m.keys[k]
		if want.holder != id && (!acquire || want.holder != "" || time.Now().Before(want.freeAt)) {
			m.err = fmt.Errorf("%s wrote %s, which is %+v", id, key, *want)
		}
		if want.holder == "" {
			want.index++
		}
		want.value, want.flags, want.holder = value, value, id
		if !acquire {
			want.holder = ""
		}
	}
}

// compare frees the model's keys that a leader was right to free, and then compares all keys.
func (m *lockModel) compare() error {
	v := m.member.View()
	for k := range m.keys {
		want := &m.keys[k]
		l, _, _ := lockOf(v, modelKeyName(k))
		if s := m.sessions[want.holder]; s != nil && !s.ended.IsZero() && l.Session == "" {
			want.holder = ""
			if s.Delete {
				*want = modelKey{}
			}
			want.freeAt = time.Now().Add(s.LockDelay)
			if s.LockDelay <= shortDelay {
				want.freeAt = s.ended.Add(s.LockDelay)
			}
		}
		text := "absent"
		if want.value != "" {
			text = fmt.Sprintf("%s index=%d", want.value, want.index)
		}
		if want.flags != "" {
			text += " flags=" + want.flags
		}
		got, _, _ := strings.Cut(strings.TrimSuffix(describeKey(v, modelKeyName(k)), " delayed"), " held")
		if got != text || l.Session != want.holder || !l.Delayed && time.Now().Before(want.freeAt) {
			return fmt.Errorf("%s is %q with %+v, want %+v", modelKeyName(k), got, l, *want)
		}
	}
	return m.err
}

// finish lets one leader work with the state that it has, and checks that nothing is left to do.
func (m *lockModel) finish() error {
	for range 4 {
		for m.leaders[0].reap(m.Context()) {
			if err := m.compare(); err != nil {
				return err
			}
		}
		m.pass(2 * time.Second)
	}
	v := m.member.View()
	for k, want := range m.keys {
		l, _, recordRev := lockOf(v, modelKeyName(k))
		if l.Delayed || want.holder != "" && !m.sessions[want.holder].ended.IsZero() || want.index == 0 && recordRev != 0 {
			return fmt.Errorf("%s was left as %+v", modelKeyName(k), l)
		}
	}
	for id, s := range m.sessions {
		if _, exists := v.KV.Get([]byte(keyspace.ConsulSessions + id)); exists != s.ended.IsZero() {
			return fmt.Errorf("session %s ended at %v, and its record exists: %v", id, s.ended, exists)
		}
	}
	return nil
}
