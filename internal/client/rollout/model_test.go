package rollout

import (
	"context"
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
	delayed    []func()       // writes whose sender got no response
	verdict    func() Verdict // if set, supplies the result of the checks

	// The checks rely on these records, and not on the reports.
	doomed    map[int64]string   // why an offer must not be committed
	exits     map[int64][]exit   // of admitted readers, by offer
	stayed    map[[2]string]bool // by program and value
	lastPause map[int64]int64    // by offer, the revision at which joiners were first admitted together
	outcomes  map[string]int
}

type exit struct {
	program string
	early   bool // no reader of the program had used the offer for a pause
}

type modelReader struct {
	record, program string
	picky, dead     bool
	// hidesExit is true of a reader that leaves no final report, as in Go.
	hidesExit, mayExit, exited bool

	selector configrecord.Selector
	report   configrecord.Report
	data     string
	revision int64     // of data
	since    time.Time // when data was applied
	lastRead time.Time
	pending  func()
}

type modelPublisher struct {
	planner
	pending func()
	err     error
}

func TestRolloutsMatchTheModel(t *testing.T) {
	outcomes := make(map[string]int)
	modeltest.Check(t, modeltest.Size{Steps: 400, Runs: 200}, func(_ *testing.T, h *modeltest.History) error {
		w := newWorld(h, outcomes)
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

func newWorld(h *modeltest.History, outcomes map[string]int) *world {
	w := &world{
		History: h, now: time.Unix(1, 0), keys: make(map[string]sdk.KV),
		doomed: make(map[int64]string), exits: make(map[int64][]exit), outcomes: outcomes,
		stayed: make(map[[2]string]bool), lastPause: make(map[int64]int64),
	}
	w.put(modelKey, []byte("first"))
	return w
}

func (w *world) failf(format string, args ...any) {
	w.err = errors.Join(w.err, fmt.Errorf(format, args...))
}

func (w *world) step(s modeltest.Step) {
	r, slot := w.readers[int(s[1])%len(w.readers)], int(s[1])%2
	switch n := s[0]; {
	case n < 6:
		w.recycle(int(s[1]) % 2)
	case n < 12:
		w.toggleJob(int(s[1])%2 == 0)
	case n < 30:
		w.runReader(r)
	case n < 105:
		w.runReaders()
	case n < 215:
		w.runPublisher(slot)
	case n < 232:
		w.down = false
		if w.publishers[slot] == nil {
			values := []string{"a", "b", "c", "d", "picky", "invalid", "crash", "sick", "abort"}
			value := values[int(s[2])%len(values)]
			if o := w.view().Offer; o != nil && s[3]%2 == 0 {
				value = string(o.Value)
			}
			w.startPublisher(slot, value).setOptions(s[3]%8 < 6, s[3]%3 != 0, s[3]%5 == 0)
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

func (w *world) join(picky bool) *modelReader {
	n := len(w.readers)
	r := &modelReader{
		record: fmt.Sprint(configrecord.ReportPrefix(modelKey), n), picky: picky,
		program: []string{"shop", "shop", "cart", "cart"}[n%4], hidesExit: n%5 == 3,
	}
	w.Logf("%s starts", r.record)
	w.readers = append(w.readers, r)
	return r
}

// recycle replaces the living reader with the given index.
func (w *world) recycle(index int) {
	living := slices.DeleteFunc(slices.Clone(w.readers), func(r *modelReader) bool { return r.dead })
	if index < len(living) && !w.down {
		w.exit(living[index])
		w.join(false).program = living[index].program
	}
}

// toggleJob starts a short-lived program, or ends it if it is running.
func (w *world) toggleJob(picky bool) {
	if i := slices.IndexFunc(w.readers, func(r *modelReader) bool { return r.program == "job" && !r.dead }); i < 0 {
		w.join(picky).program = "job"
	} else if !w.down {
		w.exit(w.readers[i])
	}
}

// bystander reports whether r is free to leave o, which may be nil.
func (w *world) bystander(o *configrecord.Offer, r *modelReader) bool {
	rank := w.keys[r.record].CreateRevision
	return o != nil && w.lastPause[o.ID] != 0 && rank > o.ID && !slices.Contains(o.Successors, rank)
}

// exit ends a reader normally.
func (w *world) exit(r *modelReader) {
	w.Logf("%s exits", r.record)
	r.dead = true
	if w.now.Sub(r.since) >= modelPause {
		w.stayed[[2]string{r.program, r.data}] = true
	}
	kv, ok := w.keys[r.record]
	if !ok || r.hidesExit || !r.mayExit {
		w.expire(r)
		return
	}

	if o := w.view().Offer; o != nil && o.Admits(kv.CreateRevision) && !w.bystander(o, r) {
		w.exits[o.ID] = append(w.exits[o.ID], exit{r.program, !w.tried(o, r.program)})
	}
	r.exited, r.report.Exited = true, true
	w.put(r.record, r.report.Encode())
}

// tried reports whether a reader of the program has used the offer's value for a pause.
func (w *world) tried(o *configrecord.Offer, program string) bool {
	return w.stayed[[2]string{program, string(o.Value)}]
}

// sick returns a reader that fails its health check because of the offer, or nil.
func (w *world) sick(o *configrecord.Offer) *modelReader {
	for _, r := range w.readers {
		if !r.dead && r.data == "sick" && r.revision == o.ID && w.now.Sub(r.since) >= modelPause {
			return r
		}
	}
	return nil
}

func (w *world) expire(r *modelReader) {
	kv, ok := w.keys[r.record]
	if !ok {
		return
	}

	w.Logf("%s expires", r.record)
	if o := w.view().Offer; o != nil && o.Admits(kv.CreateRevision) && !r.exited && !w.bystander(o, r) {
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
	r.report = r.selector.Select(view, func(v configrecord.Value) error { return w.apply(r, v) })
	r.report.Program, r.mayExit = r.program, r.report.Step != 0 && view.Offer.Exits != nil
	if r.lastRead.Sub(r.since) >= modelPause {
		w.stayed[[2]string{r.program, r.data}] = true
	}

	report := r.report.Encode()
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

	doom := func(why string) {
		if !w.bystander(w.view().Offer, r) { // it may leave unseen
			w.doomed[v.Revision] = r.record + why
		}
	}
	switch {
	case data == "invalid", data == "picky" && r.picky && v.Offered:
		doom(" refused it")
		return errors.New("no")
	case data == "crash":
		doom(" crashed")
		r.dead = true
		w.join(r.picky)
	}
	r.data, r.revision, r.since = data, v.Revision, w.now
	return nil
}

func (w *world) startPublisher(slot int, value string) *modelPublisher {
	w.Logf("publisher %d starts with %s", slot, value)
	p := planner{Pause: modelPause, value: []byte(value), abort: value == "abort"}
	w.publishers[slot] = &modelPublisher{planner: p}
	return w.publishers[slot]
}

func (p *modelPublisher) setOptions(allowExits, health, replace bool) {
	p.AllowExits, p.ReplaceAbandoned = allowExits, replace
	if health {
		// The world supplies the verdicts itself.
		p.Health = func(context.Context, int64) (Verdict, error) { return Verdict{}, nil }
	}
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
	case checkHealth:
		var verdict Verdict
		if w.verdict != nil {
			verdict = w.verdict()
		}
		if r := w.sick(s.Offer); r != nil {
			verdict.Veto = r.record + " is sick"
			w.outcomes["vetoed"]++
		}
		p.noteHealth(verdict, s.Offer.Step, w.now)
	case finish:
		p.err = a.err
		w.Logf("publisher %d ends with %v", slot, a.err)
		if a.err == nil && !p.abort && !slices.Equal(w.keys[modelKey].Value, p.value) {
			w.failf("success, but %s is not stored", p.value)
		}
		if _, ok := errors.AsType[*WithdrawnError](a.err); ok {
			w.outcomes["withdrawn"]++
		}
		w.publishers[slot] = nil
	default:
		p.pending = func() { w.execute(p, s, a) }
	}
}

func (w *world) execute(p *modelPublisher, s Status, a action) {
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

	if a.verb == commit || (a.verb == writeOffer && s.Offer != nil && a.offer.Failure == "") {
		w.checkStep(p, s.Offer, a)
	}
	if a.verb == writeOffer {
		w.Logf("offer %s", a.offer.Encode())
		w.put(modelOffer, a.offer.Encode())
		return
	}
	if a.verb == commit {
		w.checkCommit(p, s.Offer)
		w.put(modelKey, s.Offer.Value)
	}
	w.Logf("the offer is deleted; the key is %s", w.keys[modelKey].Value)
	w.revision++
	delete(w.keys, modelOffer)
}

// checkStep checks a, which commits o or writes its next step, and records whom it admits.
func (w *world) checkStep(p *modelPublisher, o *configrecord.Offer, a action) {
	ends := a.verb == commit || (a.offer.Admit > o.Admit && w.lastPause[o.ID] == 0) // the last pause only grows
	if r := w.sick(o); r != nil && ends && p.Health != nil && w.keys[r.record].CreateRevision != 0 {
		w.failf("a stage ended although %s is sick", r.record)
	}
	if a.offer.Scope != nil && w.lastPause[o.ID] == 0 {
		w.lastPause[o.ID] = w.revision
		w.outcomes["last pauses"]++
	}
	if len(a.offer.Successors) > len(o.Successors) {
		w.outcomes["successors"]++
	}

	copies, added := make(map[string]int), make(map[string]bool)
	for _, r := range w.readers {
		rank := w.keys[r.record].CreateRevision
		if rank == 0 || !a.offer.Admits(rank) || r.exited || w.bystander(o, r) {
			continue
		}
		if slices.Contains(a.offer.Successors, rank) && rank < o.ID {
			w.failf("%s cannot be a successor", r.record)
		}
		copies[r.program]++
		added[r.program] = added[r.program] || !o.Admits(rank)
		if copies[r.program] > 1 && added[r.program] && !w.tried(o, r.program) {
			w.failf("two copies of the untried %s were admitted", r.program)
		}
	}
}

func (w *world) checkCommit(p *modelPublisher, o *configrecord.Offer) {
	w.outcomes["committed"]++
	if len(w.exits[o.ID]) > 0 {
		w.outcomes["committed after exits"]++
	}
	early := make(map[string]int)
	for _, e := range w.exits[o.ID] {
		if e.early {
			early[e.program]++
		}
		if !p.AllowExits || !w.tried(o, e.program) || early[e.program] >= 3 {
			w.failf("%s was committed after the exits %v", o.Value, w.exits[o.ID])
		}
	}
	if why := w.doomed[o.ID]; why != "" {
		w.failf("%s was committed although %s", o.Value, why)
	}

	for _, r := range w.readers {
		kv, ok := w.keys[r.record]
		untested := r.data != string(o.Value) || r.lastRead.Sub(r.since) < modelPause
		if ok && o.Admits(kv.CreateRevision) && r.report.Refusal != "" {
			w.failf("%s was committed although %s refused it", o.Value, r.record)
		}
		// The checks must also have seen those that joined before the last pause.
		joined := kv.CreateRevision <= o.ID || (kv.CreateRevision <= min(o.Admit, w.lastPause[o.ID]) && p.Health != nil)
		if ok && !r.exited && joined && untested {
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
