package keysync

import (
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

var (
	modelKeys = []string{
		"\x00", "a", "a/", "a/1", "a/2", "a/\xff", "ab", "/a", "/a/", "/a/1", "/a/2", "/a/3/", "/a/3/x", "/apple", "/muster/x", "/muster/y", "\xff\xff",
	}
	modelPrefixes = []string{"", "", "a", "a/", "/", "/a", "/a/", "/muster", "/muster/", "\xff"}
	modelValues   = []string{"", "1", "2", "a\r\nb\n", "\x00\xff", strings.Repeat("x", 300)}
)

type modelEntry struct {
	value  string
	flags  uint64
	leased bool
}

type modelState map[string]modelEntry

// towards returns the state after an undo or an import.
func (now modelState) towards(want modelState, prefix string, prune, system bool) modelState {
	next := maps.Clone(now)
	for _, key := range modelKeys {
		w, wanted := want[key]
		own := strings.HasPrefix(key, "/muster/") && !strings.HasPrefix(prefix, "/muster/") && !system
		switch {
		case !strings.HasPrefix(key, prefix) || own || w.leased || now[key].leased:
		case wanted:
			next[key] = w
		case prune:
			delete(next, key)
		}
	}
	return next
}

// stored reads the state as Consul's API and etcd's API together show it.
func (r *rig) stored() modelState {
	res, err := r.client.Get(r.t.Context(), "", sdk.WithPrefix())
	must.Do(r.t, err)
	all, s := map[string]sdk.KV{}, modelState{}
	for _, kv := range res.KVs {
		all[kv.Key] = kv
	}
	for key, kv := range all {
		e := modelEntry{value: string(kv.Value), leased: kv.Lease != 0}
		if f := all[flagsPrefix+key]; f.ModRevision == kv.ModRevision {
			e.flags, _ = strconv.ParseUint(string(f.Value), 10, 64)
		}
		if !strings.HasPrefix(key, flagsPrefix) {
			s[key] = e
		}
	}
	return s
}

type modelRun struct {
	*rig
	h     *modeltest.History
	now   modelState
	past  map[int64]modelState
	revs  []int64
	lease int64
}

func TestUndoAndImportMatchTheModel(t *testing.T) {
	t.Parallel()
	modeltest.Check(t, modeltest.Size{Steps: 60, Runs: 25}, func(t *testing.T, h *modeltest.History) (err error) {
		synctest.Test(t, func(t *testing.T) {
			m := &modelRun{rig: newRig(t), h: h, now: modelState{}, past: map[int64]modelState{}}
			m.lease = m.grant()
			for s, ok := h.Next(); ok && err == nil; s, ok = h.Next() {
				m.past[m.rev()], m.revs = maps.Clone(m.now), append(m.revs, m.rev())
				if err = m.step(s); err == nil && !maps.Equal(m.stored(), m.now) {
					err = fmt.Errorf("the store has %#v, but the model has %#v", m.stored(), m.now)
				}
			}
		})
		return err
	})
}

func pick[T any](list []T, b byte) T { return list[int(b)%len(list)] }

func (m *modelRun) write(key string, e modelEntry) {
	m.h.Logf("put %q %.10q flags=%d leased=%t", key, e.value, e.flags, e.leased)
	var lease int64
	if e.leased {
		lease = m.lease
	}
	ops := []sdk.Op{sdk.OpPut(key, []byte(e.value), sdk.WithLease(lease))}
	if e.flags != 0 {
		ops = append(ops, sdk.OpPut(flagsPrefix+key, fmt.Append(nil, e.flags)))
	}
	must.Have(m.client.Txn(m.t.Context(), sdk.Txn{Then: ops}))(m.t)
	m.now[key] = e
}

func (m *modelRun) step(s modeltest.Step) error {
	key, prefix := pick(modelKeys, s[1]), pick(modelPrefixes, s[1])
	switch kind := s[0] % 16; {
	case kind < 9:
		e := modelEntry{value: pick(modelValues, s[2]), leased: s[3]%6 == 0}
		if key[0] != '/' && !e.leased {
			e.flags = uint64(s[3] / 6 % 3)
		}
		m.write(key, e)
	case kind == 9:
		m.h.Logf("delete the prefix %q", key)
		m.clear(key)
		maps.DeleteFunc(m.now, func(k string, _ modelEntry) bool { return strings.HasPrefix(k, key) })
	case kind == 10:
		m.h.Logf("revoke the lease")
		must.Do(m.t, m.client.Revoke(m.t.Context(), m.lease))
		m.lease = m.grant()
		maps.DeleteFunc(m.now, func(_ string, e modelEntry) bool { return e.leased })
	case kind == 11:
		limits := machine.Settings{MaxTxnOps: pick([]int64{2, 3, 5, 128}, s[1]), MaxRequestBytes: pick([]int64{450, 700, 1 << 20}, s[2])}
		m.h.Logf("limit to %+v", limits)
		m.limit(limits)
	default:
		return m.sync(prefix, pick(m.revs, s[2]), kind == 15, s[0]&16 != 0, s[0]&32 != 0, s[3])
	}
	return nil
}

// sync runs an undo or an import. The byte fault selects what happens to one of its transactions.
func (m *modelRun) sync(prefix string, rev int64, viaFile, prune, system bool, fault byte) error {
	m.h.Logf("sync %q to revision %d: file=%t prune=%t system=%t fault=%d", prefix, rev, viaFile, prune, system, fault)
	ctx, o, want := m.t.Context(), Options{System: system, Force: true}, maps.Clone(m.past[rev])
	plan := func() (*Plan, error) { return m.PlanUndo(ctx, prefix, m.At(rev), o) }
	prune = prune || !viaFile
	if viaFile {
		var file strings.Builder
		must.Have(m.Export(ctx, &file, prefix, Options{Revision: rev, System: system}))(m.t)
		maps.DeleteFunc(want, func(_ string, e modelEntry) bool { return e.leased })
		plan = func() (*Plan, error) { return m.PlanImport(ctx, m.parse(file.String()), prune, o) }
	}
	before := maps.Clone(m.now)
	p, err := plan()
	if err != nil || !maps.Equal(m.stored(), before) || m.rev() != p.Revision {
		return fmt.Errorf("planning failed or changed the store: %w", err)
	}

	victim, writes := "", 0
	m.conn.onWrite = func(send func() error) error {
		if writes++; writes-1 != int(fault/4)%p.Transactions() {
			return send()
		}
		switch fault % 4 {
		case 1:
			return errors.Join(send(), sdk.ErrUnknownOutcome)
		case 2:
			return sdk.ErrUnknownOutcome
		case 3:
			victim = pick(p.batches[writes-1], fault/16).Key
			m.write(victim, modelEntry{value: "concurrent", leased: fault >= 128})
		}
		return send()
	}
	res, err := m.Apply(ctx, p, nil)
	m.conn.onWrite = nil
	if victim != "" {
		if c, ok := errors.AsType[*ConflictError](err); !ok || c.Key != victim || m.stored()[victim].value != "concurrent" {
			return fmt.Errorf("after a concurrent write of %q, Apply returns %w", victim, err)
		}
		before[victim] = m.now[victim]
		if n := differences(before, m.stored()); n != res.Total() || res.Remaining != len(p.Changes)-n {
			return fmt.Errorf("%d keys changed, but the result is %+v", n, res)
		}
		if p, err = plan(); err == nil {
			_, err = m.Apply(ctx, p, nil)
		}
	}
	if err != nil {
		return err
	}
	m.now = m.now.towards(want, prefix, prune, system)
	if n := differences(before, m.now); victim == "" && (n != res.Total() || res.Remaining+res.Unknown != 0 || n > 0 && res.Before != p.Revision) {
		return fmt.Errorf("%d keys changed after revision %d, but the result is %+v", n, p.Revision, res)
	}
	if p, err = plan(); err != nil || len(p.Changes) > 0 {
		return fmt.Errorf("repeating it is not a no-op: %+v: %w", p, err)
	}
	return nil
}

func differences(a, b modelState) (n int) {
	for _, key := range modelKeys {
		x, inA := a[key]
		if y, inB := b[key]; x != y || inA != inB {
			n++
		}
	}
	return n
}
