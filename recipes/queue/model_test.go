package queue_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

// These durations are chosen so that an item's delay or work time always ends early in a step. The
// model is therefore exact by the end of each step, even though leases expire up to 2 s late.
const (
	stepTime  = 10 * time.Second
	delayTime = 12 * time.Second
	workTime  = 41 * time.Second
)

// options are the options of one client.
type options struct {
	maxAttempts, maxDepth int
	workTime              time.Duration
	strict                bool
}

// open returns a client of the queue, behind the proxy, with options that depend on the step.
func (m *model) open(s modeltest.Step) (*queue.Queue, options) {
	random := rand.New(rand.NewPCG(uint64(s[0])<<8|uint64(s[1]), uint64(s[2])<<8|uint64(s[3])))
	o := options{
		maxAttempts: 1 + random.IntN(3),
		maxDepth:    []int{0, 3, 6, 6}[random.IntN(4)],
		workTime:    []time.Duration{0, workTime, workTime + stepTime}[random.IntN(3)],
		strict:      random.IntN(2) == 0,
	}
	m.h.Logf("a client has the options %+v", o)

	if m.queues[o] == nil {
		opts := []queue.Option{
			queue.WithMaxAttempts(o.maxAttempts), queue.WithMaxDepth(o.maxDepth), queue.WithWorkTime(o.workTime),
		}
		if o.strict {
			opts = append(opts, queue.WithStrictOrder())
		}
		m.queues[o] = queue.New(m.wired, "jobs", opts...)
	}
	return m.queues[o], o
}

// job is the model's state of an item.
type job struct {
	id, value string
	priority  int8
	attempts  int
	put       time.Time // when the item was added; may be slightly earlier than the true time
	reason    string
	place     string    // "ready", "delayed", "working", "dead" or "gone"
	until     time.Time // when the item's delay or work time ends
	claim     *claimed  // the latest claim
}

// claimed is one claim of a job. It may have ended.
type claimed struct {
	*queue.Item
	job *job
	by  *worker
}

func (c *claimed) holds() bool { return c.job.place == "working" && c.job.claim == c }

type worker struct {
	*queue.Consumer
	options
	session *sdk.Session
	waiting chan *queue.Item // set while the worker is blocked in Claim
	giveUp  context.CancelFunc
}

type firstPut struct {
	id string
	at time.Time
}

// model is a queue and its expected state.
type model struct {
	t       *testing.T
	h       *modeltest.History
	client  *sdk.Client
	wire    *recipetest.Wire
	wired   *sdk.Client // connected through the fault-injecting proxy
	queues  map[options]*queue.Queue
	seen    *queue.Queue // the queue as an operator sees it, without injected faults
	jobs    []*job       // in the order in which they were added to the queue
	claims  []*claimed   // claims that were neither acked nor nacked
	dedup   map[string]firstPut
	workers [3]*worker
	paused  bool
}

// in returns the jobs in the given states, in delivery order.
func (m *model) in(places ...string) []*job {
	jobs := slices.DeleteFunc(slices.Clone(m.jobs), func(j *job) bool { return !slices.Contains(places, j.place) })
	slices.SortStableFunc(jobs, func(a, b *job) int { return cmp.Compare(b.priority, a.priority) })
	return jobs
}

// schedule makes a job claimable after a delay, or turns it into a dead letter.
func (j *job) schedule(delay time.Duration) {
	switch {
	case j.claim != nil && j.attempts >= j.claim.by.maxAttempts:
		j.place = "dead"
	case delay > 0:
		j.place, j.until = "delayed", time.Now().Add(delay)
	default:
		j.place = "ready"
	}
}

func (m *model) join(i int, step modeltest.Step) {
	s, err := sdk.NewSession(m.t.Context(), m.client, sdk.WithTTL(time.Minute))
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(s.Orphan)
	q, o := m.open(step)
	m.workers[i] = &worker{Consumer: join(m.t, q, s), options: o, session: s}
}

func (m *model) put(s modeltest.Step) error {
	j := &job{put: time.Now(), value: fmt.Sprint(len(m.jobs), strings.Repeat(" ", int(s[1]/200)*2000)), priority: int8(s[1]%3) - 1}
	msg := queue.Message{Value: []byte(j.value), Priority: j.priority, Delay: time.Duration(s[2]/192) * delayTime, DedupID: []string{"", "", "a", "b"}[s[3]%4]}
	first := m.dedup[msg.DedupID]
	age := time.Since(first.at)
	q, o := m.open(s)
	full := o.maxDepth > 0 && len(m.in("ready", "delayed", "working")) >= o.maxDepth
	if age >= 5*time.Minute && age < 5*time.Minute+35*time.Second {
		return nil // skip this put: at this age, the DedupID may or may not have expired
	}
	m.h.Logf("put %.3s: priority %d, delay %v, dedup ID %q", j.value, j.priority, msg.Delay, msg.DedupID)
	ids, err := q.Put(m.t.Context(), msg)
	switch {
	case age < 5*time.Minute:
		return same("the repeated put", fmt.Sprint(ids, err), fmt.Sprint([]string{first.id}, nil))
	case full:
		return is("the put", err, queue.ErrFull)
	case err != nil:
		return err
	}
	j.id = ids[0]
	j.schedule(msg.Delay)
	m.jobs = append(m.jobs, j)
	if msg.DedupID != "" {
		m.dedup[msg.DedupID] = firstPut{j.id, time.Now()}
	}
	return nil
}

// took records that worker w claimed the item, which must be one of the given jobs. The argument
// "at" is the start time of the step in which the claim was made.
func (m *model) took(w *worker, item *queue.Item, at time.Time, among []*job) error {
	i := slices.IndexFunc(among, func(j *job) bool { return j.id == item.ID })
	if i < 0 || m.paused {
		return fmt.Errorf("%.3s was claimed out of turn", item.Value)
	}
	j := among[i]
	if j.claim != nil && !j.claim.Token().Less(item.Token()) {
		return fmt.Errorf("token %v follows %v", item.Token(), j.claim.Token())
	}
	j.attempts++
	j.place, j.until, j.claim = "working", at.Add(cmp.Or(w.workTime, 24*time.Hour)), &claimed{item, j, w}
	m.claims = append(m.claims, j.claim)
	return errors.Join(same("the attempt", item.Attempt, j.attempts), same("the value", string(item.Value), j.value), same("the time of the put", item.Put.Sub(j.put).Abs() < moment, true))
}

func (m *model) tryClaim(w *worker, n int) error {
	items, err := w.TryClaim(m.t.Context(), n)
	err = errors.Join(err, same("nothing was claimed", len(items) == 0, m.paused || len(m.in("ready")) == 0),
		same("too many were claimed", len(items) > n, false))
	for _, item := range items {
		among := m.in("ready")
		if w.strict {
			among = among[:min(1, len(among))]
		}
		err = errors.Join(err, m.took(w, item, time.Now(), among))
	}
	return err
}

// settle acks, nacks or extends a claim, which may have ended long ago.
func (m *model) settle(s modeltest.Step) error {
	i := len(m.claims) - 1 - int(s[1])%min(3, len(m.claims))
	c, ctx, want := m.claims[i], m.t.Context(), queue.ErrNotHeld
	j := &job{} // if the claim has ended, update a dummy job so that the model stays unchanged
	if c.holds() {
		j, want = c.job, nil
	} else {
		// Stop injecting faults. If a response were lost, the consumer could not tell whether it or
		// another consumer had acked the item.
		m.wire.ClearFaults()
	}
	if s[2]%5 == 0 {
		m.h.Logf("attempt %d at %.3s is extended", c.Attempt, c.Value)
		j.until = time.Now().Add(workTime)
		return is("the extension", c.Extend(ctx, workTime), want)
	}
	m.claims = slices.Delete(m.claims, i, i+1)
	if s[2]%5 < 3 {
		m.h.Logf("attempt %d at %.3s is acked", c.Attempt, c.Value)
		j.place = "gone"
		return is("the ack", c.Ack(ctx), want)
	}
	if s[3]%8 == 2 {
		m.h.Logf("attempt %d at %.3s fails for good", c.Attempt, c.Value)
		j.place, j.reason = "dead", "never"
		return c.Fail(ctx, "never")
	}
	delay := time.Duration(s[3]%2) * delayTime
	m.h.Logf("attempt %d at %.3s is nacked for %v", c.Attempt, c.Value, delay)
	j.reason = "later"
	j.schedule(delay)
	return c.Nack(ctx, delay, "later")
}

// replace ends a worker and starts another in its place.
func (m *model) replace(i int, dies bool, s modeltest.Step) (err error) {
	w := m.workers[i]
	m.h.Logf("worker %d is replaced; it died: %t", i, dies)
	if dies {
		err = m.client.Revoke(m.t.Context(), w.session.Lease())
		w.session.Orphan()
		synctest.Wait()
	}
	w.Close()
	for _, j := range m.in("working") {
		if j.claim.by != w {
			continue
		}
		if dies {
			j.reason = orphaned
			j.schedule(0)
		} else {
			j.place, j.attempts = "ready", j.attempts-1
		}
	}
	m.join(i, s)
	return err
}

// removeDead replays or drops the first dead letter, or all of them.
func (m *model) removeDead(q *queue.Queue, replay, all bool) error {
	dead, ids, do, place := m.in("dead"), []string(nil), q.Drop, "gone"
	if !all && len(dead) > 0 {
		dead, ids = dead[:1], []string{dead[0].id}
	}
	if replay {
		do, place = q.Replay, "ready"
	}
	m.h.Logf("the first %d dead letters become %s", len(dead), place)
	for _, j := range dead {
		j.place, j.attempts = place, 0
	}
	n, err := do(m.t.Context(), ids...)
	return errors.Join(err, same("the number of dead letters", n, len(dead)))
}

// steer cancels or expedites a recent item, which may be gone. It prefers a delayed one.
func (m *model) steer(q *queue.Queue, s modeltest.Step) error {
	among := m.in("delayed")
	if len(among) == 0 || s[1]%2 == 0 {
		among = m.jobs[max(0, len(m.jobs)-4):]
	}
	j := among[int(s[1]/2)%len(among)]
	state, do, want := stateOf[j.place], q.Cancel, error(nil)
	switch expedite := s[2]%3 == 0; {
	case expedite && j.place == "delayed":
		do, j.place = q.Expedite, "ready"
	case expedite:
		do = q.Expedite
	case j.place == "working":
		want = queue.ErrClaimed
	default:
		j.place = "gone"
	}

	m.h.Logf("%.3s is steered from %s to %s", j.value, state, j.place)
	found, err := do(m.t.Context(), j.id)
	return errors.Join(is("the change", err, want), same("the state", found[j.id], state))
}

var stateOf = map[string]queue.State{
	"ready": queue.StateReady, "delayed": queue.StateDelayed, "working": queue.StateClaimed, "dead": queue.StateDead,
}

func (m *model) togglePause(q *queue.Queue) error {
	m.paused = !m.paused
	m.h.Logf("the queue is paused: %t", m.paused)
	if m.paused {
		return q.Pause(m.t.Context(), "ann", "migration")
	}
	wasPaused, err := q.Unpause(m.t.Context())
	return errors.Join(err, same("it was paused", wasPaused, true))
}

func (m *model) step(s modeltest.Step) error {
	if fault := s[0] / 16; fault < 6 {
		m.h.Logf("the next write loses its %s", []string{"request", "answer"}[fault%2])
		m.wire.At(" (put|del) ", []recipetest.Fault{recipetest.LoseRequest, recipetest.LoseResponse}[fault%2])
	}
	i := int(s[1]) % len(m.workers)
	switch w, op := m.workers[i], s[0]%16; {
	case s[3] >= 248, m.paused && s[3] >= 192:
		q, _ := m.open(s)
		return m.togglePause(q)
	case s[3] >= 224 && len(m.jobs) > 0:
		q, _ := m.open(s)
		return m.steer(q, s)
	case op < 4:
		return m.put(s)
	case op < 6:
		return m.replace(i, s[2]%3 > 0, s)
	case op < 7:
		q, _ := m.open(s)
		return m.removeDead(q, s[2]%3 > 0, s[3]%2 == 0)
	case op < 11 && len(m.claims) > 0:
		return m.settle(s)
	case op < 14:
		m.h.Logf("worker %d tries to claim %d", i, s[2]%2+1)
		return m.tryClaim(w, int(s[2]%2)+1)
	case w.waiting != nil:
		m.h.Logf("worker %d stops waiting", i)
		w.giveUp()
		w.waiting = nil
	default:
		m.h.Logf("worker %d waits", i)
		ctx, cancel := context.WithCancel(m.t.Context())
		got := make(chan *queue.Item, 1)
		w.waiting, w.giveUp = got, cancel
		go func() {
			if item, err := w.Claim(ctx); err == nil {
				got <- item
			}
		}()
	}
	return nil
}

// pass advances the clock by one step, during which waiting workers receive ready items.
func (m *model) pass() (err error) {
	began := time.Now()
	<-time.After(stepTime)
	synctest.Wait()
	m.wire.ClearFaults()
	for _, j := range m.in("delayed", "working") {
		if j.until.Before(time.Now()) {
			if j.place == "working" {
				j.reason = "time for work was over"
			}
			j.schedule(0)
		}
	}
	for _, w := range m.workers {
		if len(w.waiting) > 0 {
			err = errors.Join(err, m.took(w, <-w.waiting, began, m.in("ready")))
			w.waiting = nil
		}
	}
	return err
}

func (m *model) check() error {
	ctx := m.t.Context()
	count := func(place string) int64 { return int64(len(m.in(place))) }
	stats, err := m.seen.Stats(ctx)
	var oldest time.Duration
	for _, j := range m.in("ready") {
		oldest = max(oldest, time.Since(j.put))
	}
	err = errors.Join(err, same("the oldest has its age", (stats.Oldest-oldest).Abs() < moment, true))
	err = errors.Join(err, same("the queue is paused", stats.Pause != nil, m.paused), m.checkDelays())
	for place, state := range stateOf {
		err = errors.Join(err, m.listed(place, m.seen.Items(ctx, "", state)))
	}
	stats.Oldest, stats.Pause = 0, nil
	err = errors.Join(err, m.listed("ready", m.seen.Peek(ctx)), m.listed("dead", m.seen.Dead(ctx)), same("the counts", stats,
		queue.Stats{Ready: count("ready"), Working: count("working"), Delayed: count("delayed"), Dead: count("dead"), Consumers: int64(len(m.workers))}))
	for _, w := range m.workers {
		idle := w.waiting != nil && !m.paused
		err = errors.Join(err, same("a worker waits beside a ready item", idle && count("ready") > 0, false))
	}
	for _, c := range m.claims {
		err = errors.Join(err, same(fmt.Sprintf("the context of attempt %d at %.3s lives", c.Attempt, c.Value), c.Context().Err() == nil, c.holds()))
	}
	return err
}

// checkDelays checks the counts by which consumers rule out that an item is due.
func (m *model) checkDelays() error {
	all, err := m.client.Get(m.t.Context(), "jobs/", sdk.WithPrefix(), sdk.WithKeysOnly())
	for _, marker := range all.KVs {
		name, isDelay := strings.CutPrefix(marker.Key, "jobs/marks/time/")
		items, least := int64(0), marker.Version
		for _, kv := range all.KVs {
			if strings.HasPrefix(kv.Key, "jobs/held/time/"+name+"/") {
				items++
			} else if strings.HasPrefix(kv.Key, "jobs/marks/withdrawn/time/"+name+"/") {
				least -= kv.Version
			}
		}
		if isDelay && items < max(1, least) {
			return fmt.Errorf("the delay %s has %d items, but its keys promise %d", name, items, max(1, least))
		}
	}
	return err
}

// leftovers looks for keys of items that were acked, dropped or canceled.
func (m *model) leftovers() error {
	all, err := m.client.Get(m.t.Context(), "\x00", sdk.WithRange("\x00"), sdk.WithKeysOnly())
	if err != nil {
		return err
	}
	for _, j := range m.in("gone") {
		if i := slices.IndexFunc(all.KVs, func(kv sdk.KV) bool { return strings.HasSuffix(kv.Key, j.id) }); i >= 0 {
			return fmt.Errorf("%.3s is gone and has left key %s", j.value, all.KVs[i].Key)
		}
	}
	return nil
}

func (m *model) listed(place string, entries iter.Seq2[queue.Entry, error]) error {
	var got, want string
	for e, err := range entries {
		if err != nil {
			return err
		}
		got += fmt.Sprintf("[%.3s after %d attempts: %s]", e.Value, e.Attempts, e.Reason)
		if !slices.ContainsFunc(m.jobs, func(j *job) bool {
			return j.id == e.ID && j.value == string(e.Value) && e.Put.Sub(j.put).Abs() < moment
		}) {
			return fmt.Errorf("%.3s was not put as %s at %v", e.Value, e.ID, e.Put)
		}
	}
	for _, j := range m.in(place) {
		want += fmt.Sprintf("[%.3s after %d attempts: %s]", j.value, j.attempts, j.reason)
	}
	return same(place, got, want)
}

func same[T comparable](what string, got, want T) error {
	if got != want {
		return fmt.Errorf("%s: %+v, want %+v", what, got, want)
	}
	return nil
}

func is(what string, got, want error) error {
	if errors.Is(got, want) {
		return nil
	}
	return same(what, got, want)
}

func playQueue(t *testing.T, h *modeltest.History) (err error) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		first, _ := h.Next()
		member := membertest.Open(t)
		wired, wire := recipetest.Wired(t, member.Dial)
		m := &model{t: t, h: h, client: member.Client(t), wire: wire, wired: wired, dedup: map[string]firstPut{}}
		m.queues, m.seen = map[options]*queue.Queue{}, queue.New(m.client, "jobs")
		for i := range m.workers {
			first[0]++
			m.join(i, first)
		}
		for s, ok := h.Next(); ok && err == nil; s, ok = h.Next() {
			err = errors.Join(m.step(s), m.pass(), m.check())
		}
		if err == nil {
			err = m.leftovers()
		}
	})
	return err
}

func TestQueueMatchesTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 70, Runs: 8, BugRuns: 12}, playQueue, simbug.NeverDead, simbug.LateAck, simbug.BackAtOnce, simbug.ReplayedWorn, simbug.DedupShort)
}

func TestARepeatedPutNeedsNoRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, msg := queue.New(membertest.Open(t).Client(t), "jobs", queue.WithMaxDepth(1)), queue.Message{DedupID: "a"}
		if first, again := put(t, q, msg, msg), put(t, q, msg); again[0] != first[0] {
			t.Errorf("the message was put twice, as %s and as %s", first, again)
		}
		if _, err := q.Put(t.Context(), msg, queue.Message{DedupID: "b"}); !errors.Is(err, queue.ErrFull) {
			t.Errorf("put of an additional new message: %v", err)
		}
	})
}
