package archive

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

// A model is one cluster, its runner and the stored objects. It answers questions by trying every
// base and every entry.
type model struct {
	states   []Position // by index
	objects  map[string]any
	timeline string
	tip      uint64
	lost     bool // an object was removed other than by a prune
}

func (m *model) now() Position { return m.states[len(m.states)-1] }

func (m *model) put(o interface{ Name() string }) { m.objects[o.Name()] = o }

func (m *model) catalog() *Catalog {
	var list []Object
	for name := range m.objects {
		list = append(list, Object{Name: name})
	}
	return NewCatalog(list)
}

// write appends entries. Some make no revision and some make two, and the clock may stand still,
// as it does after stepping back.
func (m *model) write(n, pattern byte) {
	for i := range n {
		p := m.now()
		p.Index++
		p.Revision += int64(pattern>>i) % 3
		if p.Revision == m.now().Revision || pattern>>(i+2)%4 != 0 {
			p.Time += int64(time.Minute)
		}
		m.states = append(m.states, p)
	}
}

func (m *model) ship(from uint64) {
	if p := m.now(); from <= p.Index {
		m.put(Segment{Timeline: m.timeline, First: from, Last: p.Index, Revision: p.Revision, Time: p.Time})
		m.tip = p.Index
	}
}

func (m *model) startTimeline() {
	m.write(2, 1) // these entries are never archived
	m.write(1, 0)
	m.timeline = TimelineName(time.Unix(0, m.now().Time), history, uint32(m.now().Index))
	m.ship(m.now().Index)
}

// replay returns the index that the objects reach from b.
func replay(b Base, objects map[string]any) uint64 {
	held := map[uint64]bool{}
	for _, o := range objects {
		if s, ok := o.(Segment); ok && s.Timeline == b.Timeline {
			for i := s.First; i <= s.Last; i++ {
				held[i] = true
			}
		}
	}
	index := b.Index
	for held[index+1] {
		index++
	}
	return index
}

// spans returns the first and last index that each base restores.
func (m *model) spans() (spans [][2]uint64) {
	for _, o := range m.objects {
		if b, ok := o.(Base); ok {
			spans = append(spans, [2]uint64{b.Index, replay(b, m.objects)})
		}
	}
	return spans
}

func covers(spans [][2]uint64, index uint64) bool {
	return slices.ContainsFunc(spans, func(s [2]uint64) bool { return s[0] <= index && index <= s[1] })
}

// checkPlans compares the plan for every revision, and for times on and between the entries.
func (m *model) checkPlans() error {
	c, spans := m.catalog(), m.spans()
	if missing := c.Missing(); !m.lost && len(missing) > 0 {
		return fmt.Errorf("nothing was lost, but %w", missing[0])
	}
	var targets []moment.Moment
	for rev := range m.now().Revision + 1 {
		targets = append(targets, revision(rev+1))
	}
	for t := epoch; t.UnixNano() <= m.now().Time+int64(time.Minute); t = t.Add(30 * time.Second) {
		targets = append(targets, moment.Moment{Time: t})
	}
	for _, at := range targets {
		value := func(index uint64) int64 { return m.states[index].Revision }
		target := at.Revision
		if target == 0 {
			value, target = func(index uint64) int64 { return m.states[index].Time }, at.Time.UnixNano()
		}
		want := slices.ContainsFunc(spans, func(s [2]uint64) bool { return value(s[0]) <= target && target <= value(s[1]) })
		p, err := c.Plan(at, "")
		if want != (err == nil) || errors.Is(err, ErrAmbiguous) {
			return fmt.Errorf("%v: restorable is %v, but the plan's error is %w", at, want, err)
		}
		if err != nil {
			continue
		}
		planned := map[string]any{}
		for _, s := range p.Segments {
			planned[s.Name()] = m.objects[s.Name()]
		}
		end := replay(p.Base, planned)
		// The plan must show where the target ends, unless the stored log ends first.
		complete := value(end) > target || value(end) == target && end == replay(p.Base, m.objects)
		if m.objects[p.Base.Name()] == nil || value(p.Base.Index) > target || !complete || p.End != m.states[end] {
			return fmt.Errorf("%v: the plan is %s", at, describe(p))
		}
	}
	if p, err := c.Plan(moment.Moment{}, ""); err == nil {
		for _, o := range m.objects {
			if s, ok := o.(Segment); ok && s.Last > p.End.Index {
				return fmt.Errorf("the newest state is %s, although %s exists", describe(p), s.Name())
			}
		}
	} else if covers(spans, m.tip) && !m.lost {
		return fmt.Errorf("the tip is restorable, but: %w", err)
	}
	return nil
}

// prune executes at most the given number of deletions, and checks what must survive.
func (m *model) prune(cutoff time.Time, deletions int) error {
	c, before := m.catalog(), m.spans()
	var keep []uint64 // the states that must stay restorable
	var newestBases []uint64
	for _, t := range c.Timelines {
		if b, ok := t.NewestBase(); ok {
			newestBases = append(newestBases, b.Index)
		}
	}
	verifiedBases := map[string]uint64{}
	for _, v := range c.Verifications {
		if v.OK && slices.ContainsFunc(before, func(s [2]uint64) bool { return s[0] == v.BaseIndex }) {
			verifiedBases[v.Timeline] = max(verifiedBases[v.Timeline], v.BaseIndex)
		}
	}
	for _, p := range m.states {
		latestBase := uint64(0)
		for _, s := range before {
			if s[0] <= p.Index {
				latestBase = max(latestBase, s[0])
			}
		}
		inVerified := slices.ContainsFunc(c.Verifications, func(v Verification) bool {
			return v.OK && v.BaseIndex == latestBase && latestBase == verifiedBases[v.Timeline] && p.Index < v.LastIndex
		})
		if covers(before, p.Index) && (p.Time >= cutoff.UnixNano() || slices.Contains(newestBases, latestBase) || inVerified) {
			keep = append(keep, p.Index)
		}
	}

	p := c.Prune(m.timeline, cutoff)
	for _, marker := range p.Markers {
		m.put(marker)
	}
	for _, o := range p.Delete[:min(deletions, len(p.Delete))] {
		delete(m.objects, o.Name)
	}

	after := m.spans()
	for _, index := range keep {
		if !covers(after, index) {
			return fmt.Errorf("index %d is no longer restorable", index)
		}
	}
	c = m.catalog()
	if !m.lost && c.Timeline(m.timeline).tip.Last != m.tip {
		return errors.New("the tip was pruned")
	}
	if deletions < len(p.Delete) {
		return nil
	}
	if again := c.Prune(m.timeline, cutoff); !m.lost && len(again.Markers)+len(again.Delete) > 0 {
		return fmt.Errorf("a second prune is not empty: %v", again)
	}
	for _, t := range c.Timelines {
		old := slices.DeleteFunc(slices.Clone(t.Bases), func(b Base) bool { return b.Time >= cutoff.UnixNano() || b.Index == verifiedBases[t.Name] })
		if len(old) > 1 {
			return fmt.Errorf("several expired bases remain: %v", old)
		}
		if len(t.Bases) == 0 && t.Name != m.timeline && t.Start.Before(cutoff) && t.end().Time < cutoff.UnixNano() {
			return fmt.Errorf("the expired timeline %s remains", t.Name)
		}
	}
	return nil
}

func (m *model) step(s modeltest.Step, h *modeltest.History) error {
	switch op := s[0] % 32; {
	case op < 12:
		m.write(1+s[1]%3, s[2])
		m.ship(m.tip + 1)
		h.Logf("ship up to %d", m.tip)
	case op < 15:
		m.write(1+s[1]%3, s[2])
		from := m.tip + 1
		for _, o := range m.objects {
			if seg, ok := o.(Segment); ok && seg.Timeline == m.timeline && seg.Last == m.tip {
				from = min(from, seg.First)
			}
		}
		m.ship(from)
		h.Logf("a second runner ships %d-%d", from, m.tip)
	case op < 21:
		m.write(1+s[1]%2, s[2])
		m.put(Base{Timeline: m.timeline, Position: m.now()})
		h.Logf("base at %d", m.now().Index)
		m.write(s[3]%2, s[2])
		m.ship(m.tip + 1)
	case op < 23:
		m.startTimeline()
		h.Logf("new timeline at %d", m.tip)
	case op < 25:
		if t := m.catalog().Timeline(m.timeline); t != nil && len(t.Bases) > 0 {
			b, _ := t.NewestBase()
			m.put(Verification{Timeline: t.Name, BaseIndex: b.Index, LastIndex: replay(b, m.objects), Time: time.Unix(0, m.now().Time), OK: s[1]%4 > 0})
			h.Logf("verify from %d: %v", b.Index, s[1]%4 > 0)
		}
	case op < 31:
		retain, deletions := time.Duration(s[1]%24)*time.Minute, []int{int(s[2] % 6), 1000}[s[3]%2]
		h.Logf("prune with retention %v, at most %d deletions", retain, deletions)
		if err := m.prune(time.Unix(0, m.now().Time).Add(-retain), deletions); err != nil {
			return err
		}
		return m.checkPlans()
	case s[3]%2 == 0 && len(m.objects) > 0:
		name := slices.Sorted(maps.Keys(m.objects))[int(s[1])%len(m.objects)]
		if !strings.Contains(name, "/pruned/") {
			delete(m.objects, name)
			m.lost = true
			h.Logf("lose %s", name)
		}
	}
	return nil
}

func TestPlansAndRetentionMatchTheModel(t *testing.T) {
	t.Parallel()
	modeltest.Check(t, modeltest.Size{Steps: 40, Runs: 100}, func(_ *testing.T, h *modeltest.History) error {
		m := &model{states: []Position{{Revision: 1, Time: epoch.UnixNano()}}, objects: map[string]any{}}
		m.startTimeline()
		for s, ok := h.Next(); ok; s, ok = h.Next() {
			if err := m.step(s, h); err != nil {
				return err
			}
		}
		return m.checkPlans()
	})
}
