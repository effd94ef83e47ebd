package rollout

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/sdk"
)

const (
	modelKey   = "k"
	modelOffer = configrecord.Offers + modelKey
	modelPause = 2 * time.Second
)

// A world runs the real planner, guards and selector on a map. Each party reads and writes in
// separate steps, so anything can happen in between.
type world struct {
	*modeltest.History
	err error

	now      time.Time
	cluster  uint64
	revision int64
	keys     map[string]sdk.KV
	down     bool

	readers    []*modelReader
	publishers [2]*modelPublisher
	delayed    []func() // writes whose sender got no response

	// The checks rely on these records, and not on the reports.
	doomed   map[int64]string // why an offer must not be committed
	outcomes map[string]int
}

type modelReader struct {
	record      string
	picky, dead bool
	selector    configrecord.Selector
	data        string
	since       time.Time // when data was applied
	lastRead    time.Time
	pending     func()
}

type modelPublisher struct {
	planner
	pending func()
}

func TestRolloutsMatchTheModel(t *testing.T) {
	outcomes := make(map[string]int)
	modeltest.Check(t, modeltest.Size{Steps: 400, Runs: 200}, func(_ *testing.T, h *modeltest.History) error {
		w := &world{
			History: h, now: time.Unix(1, 0), keys: make(map[string]sdk.KV),
			doomed: make(map[int64]string), outcomes: outcomes,
		}
		w.put(modelKey, []byte("first"))
		for i := range 4 {
			w.join(i == 3)
		}

		for s, ok := h.Next(); ok && w.err == nil; s, ok = h.Next() {
			w.step(s)
		}
		w.settle()
		return w.err
	})
	t.Log(outcomes)
}

func (w *world) failf(format string, args ...any) {
	w.err = errors.Join(w.err, fmt.Errorf(format, args...))
}

func (w *world) step(s modeltest.Step) {
	r, slot := w.readers[int(s[1])%len(w.readers)], int(s[1])%2
	switch n := s[0]; {
	case n < 30:
		w.runReader(r)
	case n < 105:
		w.runReaders()
	case n < 215:
		w.runPublisher(slot)
	case n < 232:
		w.down = false
		if w.publishers[slot] == nil {
			values := []string{"a", "b", "c", "d", "picky", "invalid", "crash", "abort"}
			value := values[int(s[2])%len(values)]
			if o := w.view().Offer; o != nil && s[3]%2 == 0 {
				value = string(o.Value)
			}
			w.startPublisher(slot, value)
		}
	case n < 240:
		w.expireDead()
	default:
		w.disturb(s[2]%12, r, slot)
	}
}

func (w *world) disturb(kind byte, r *modelReader, slot int) {
	switch kind {
	case 0, 1:
		w.join(slot == 0)
	case 2:
		w.Logf("%s crashes", r.record)
		r.dead = true
	case 3:
		r.dead = r.dead || slot == 0 // it stops, or else only loses its lease
		w.expire(r)
	case 4:
		w.Logf("put")
		w.put(modelKey, fmt.Append(nil, "put", w.revision))
	case 5:
		w.Logf("publisher %d dies", slot)
		w.delay(w.publishers[slot])
		w.publishers[slot] = nil
	case 6:
		w.Logf("outage")
		w.down, w.now = true, w.now.Add(time.Minute)
		for _, p := range w.publishers {
			w.delay(p)
		}
	case 7:
		w.Logf("restore with the same revisions")
		w.doomed[w.keys[modelOffer].CreateRevision] = "the cluster was restored"
		for _, p := range w.publishers {
			w.delay(p)
		}
		w.cluster, w.delayed = w.cluster+1, nil
	default:
		w.deliver()
	}
}

func (w *world) delay(p *modelPublisher) {
	if p != nil && p.pending != nil {
		w.delayed, p.pending = append(w.delayed, p.pending), nil
		p.noteOutage()
	}
}

func (w *world) deliver() {
	for _, write := range w.delayed {
		write()
	}
	w.delayed = nil
}

func (w *world) put(key string, value []byte) {
	w.revision++
	kv, ok := w.keys[key]
	if !ok {
		kv = sdk.KV{Key: key, CreateRevision: w.revision, Lease: 1}
	}
	kv.Value, kv.ModRevision = value, w.revision
	w.keys[key] = kv

	if key == modelKey {
		w.doomed[w.keys[modelOffer].CreateRevision] = "the key was written"
	}
}

func (w *world) view() configrecord.View {
	v := configrecord.View{Cluster: w.cluster, Stored: storedValue(sdk.GetResult{KVs: []sdk.KV{w.keys[modelKey]}})}
	if kv, ok := w.keys[modelOffer]; ok {
		v.Offer = configrecord.ParseOffer(kv.Value, kv.CreateRevision, kv.ModRevision)
	}
	return v
}

func (w *world) reports() (kvs []sdk.KV) {
	for key, kv := range w.keys {
		if strings.HasPrefix(key, configrecord.Reports) {
			kvs = append(kvs, kv)
		}
	}
	return kvs
}

func (w *world) join(picky bool) {
	r := &modelReader{record: fmt.Sprint(configrecord.ReportPrefix(modelKey), len(w.readers)), picky: picky}
	w.Logf("%s starts", r.record)
	w.readers = append(w.readers, r)
}

func (w *world) expire(r *modelReader) {
	kv, ok := w.keys[r.record]
	if !ok {
		return
	}

	w.Logf("%s expires", r.record)
	if o := w.view().Offer; o != nil && kv.CreateRevision <= o.Admit {
		w.doomed[o.ID] = r.record + " left"
	}
	w.revision++
	delete(w.keys, r.record)
}

func (w *world) expireDead() {
	for _, r := range w.readers {
		if r.dead {
			w.expire(r)
		}
	}
}

func (w *world) runReaders() {
	w.now = w.now.Add(time.Second)
	for _, r := range w.readers {
		w.runReader(r)
		w.runReader(r)
	}
}

func (w *world) runReader(r *modelReader) {
	if r.dead || w.down {
		return
	}
	if r.pending != nil {
		r.pending()
		r.pending = nil
		return
	}

	view, previous := w.view(), w.keys[r.record]
	view.Rank, r.lastRead = previous.CreateRevision, w.now
	report := r.selector.Select(view, func(v configrecord.Value) error { return w.apply(r, v) }).Encode()
	r.pending = func() {
		if w.keys[r.record].ModRevision == previous.ModRevision && !slices.Equal(report, previous.Value) {
			w.put(r.record, report)
		}
	}
}

func (w *world) apply(r *modelReader, v configrecord.Value) error {
	data := string(v.Data)
	w.Logf("%s gets %s of revision %d", r.record, data, v.Revision)
	if data == r.data {
		w.failf("%s applied %s twice", r.record, data)
	}
	if data == "invalid" || data == "crash" {
		if why := w.doomed[v.Revision]; why != "" {
			w.failf("%s got %s although %s", r.record, data, why)
		}
	}

	switch {
	case data == "invalid", data == "picky" && r.picky && v.Offered:
		w.doomed[v.Revision] = r.record + " refused it"
		return errors.New("no")
	case data == "crash":
		w.doomed[v.Revision], r.dead = r.record+" crashed", true
		w.join(r.picky)
	}
	r.data, r.since = data, w.now
	return nil
}

func (w *world) startPublisher(slot int, value string) {
	w.Logf("publisher %d starts with %s", slot, value)
	p := planner{Options: Options{Pause: modelPause}, value: []byte(value), abort: value == "abort"}
	w.publishers[slot] = &modelPublisher{planner: p}
}

func (w *world) runPublisher(slot int) {
	p := w.publishers[slot]
	if p == nil || w.down {
		return
	}
	if p.pending != nil {
		p.pending()
		p.pending = nil
		return
	}

	s := NewStatus(modelKey, w.revision, w.view(), w.reports())
	switch a := p.next(s, w.now); a.verb {
	case wait:
	case finish:
		w.Logf("publisher %d ends with %v", slot, a.err)
		if a.err == nil && !p.abort && !slices.Equal(w.keys[modelKey].Value, p.value) {
			w.failf("success, but %s is not stored", p.value)
		}
		if _, ok := errors.AsType[*WithdrawnError](a.err); ok {
			w.outcomes["withdrawn"]++
		}
		w.publishers[slot] = nil
	default:
		p.pending = func() { w.execute(s, a) }
	}
}

func (w *world) execute(s Status, a action) {
	g := guardOf(s, a)
	for key, revision := range g.modified {
		if w.keys[key].ModRevision != revision {
			return
		}
	}
	for _, kv := range w.reports() {
		if g.reportsUpTo != 0 && kv.ModRevision > g.reportsUpTo {
			return
		}
	}

	if a.verb == writeOffer {
		w.Logf("offer %s", a.offer.Encode())
		w.put(modelOffer, a.offer.Encode())
		return
	}
	if a.verb == commit {
		w.checkCommit(s.Offer)
		w.put(modelKey, s.Offer.Value)
	}
	w.Logf("the offer is deleted; the key is %s", w.keys[modelKey].Value)
	w.revision++
	delete(w.keys, modelOffer)
}

func (w *world) checkCommit(o *configrecord.Offer) {
	w.outcomes["committed"]++
	if why := w.doomed[o.ID]; why != "" {
		w.failf("%s was committed although %s", o.Value, why)
	}

	for _, r := range w.readers {
		kv, ok := w.keys[r.record]
		if ok && kv.CreateRevision < o.ID && (r.data != string(o.Value) || r.lastRead.Sub(r.since) < modelPause) {
			w.failf("%s was committed before %s had used it for a pause", o.Value, r.record)
		}
	}
}

// settle ends the faults, and checks that the publishers end, that an abort leaves all readers on
// the stored value, and that a good value can then be published.
func (w *world) settle() {
	w.down = false
	w.deliver()
	w.join(false)
	w.runToEnd()

	for _, value := range []string{"abort", "last"} {
		w.startPublisher(0, value)
		w.runToEnd()
		for _, r := range w.readers {
			if stored := string(w.keys[modelKey].Value); !r.dead && r.data != stored {
				w.failf("%s ends on %s, want %s", r.record, r.data, stored)
			}
		}
	}
	if v := w.view(); string(v.Stored.Data) != "last" || v.Offer != nil {
		w.failf("the last rollout left %s and the offer %v", v.Stored.Data, v.Offer)
	}
}

func (w *world) runToEnd() {
	for range 200 {
		w.runPublisher(0)
		w.runPublisher(1)
		w.runReaders()
		w.expireDead()
		if w.publishers == [2]*modelPublisher{} {
			w.runReaders()
			return
		}
	}
	w.failf("a publisher does not end")
}
