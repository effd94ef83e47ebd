package simtest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/checkpoint"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/core/node/bootstrap"
	"github.com/musterhq/muster/core/replica"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/files/vfs"
)

const (
	tick          = 100 * time.Millisecond
	electionTicks = 10
	probeTicks    = 2 // ticks between probes of a lost peer; see core/transport
	wallOrigin    = int64(1_700_000_000_000_000_000)
)

// A member is one simulated host: a disk that can lose unsynced data, a clock, and the node.Member
// that runs on them.
type member struct {
	w    *World
	slot int
	name string
	id   uint64 // 0 until it has joined
	cfg  node.Config
	urls []string // URLs on which it listens

	retired    bool // shut down permanently
	retiredAt  time.Duration
	departures int // how often the member was restarted after its removal

	mem  *vfs.Mem
	disk disk
	dead bool // the power has failed

	installed  uint64 // index of the last checkpoint received from a leader
	savesSince int    // checkpoints written locally since the last one received from a leader
	needsSpare bool   // the member has yet to replace a corrupt checkpoint

	rate     float64       // speed of its monotonic clock
	boot     time.Duration // world time at which its monotonic clock started
	skew     int64         // offset of its wall clock
	answered uint64        // last term in which this member responded to a leader
	// The flag late allows the member to start with the previous release even after the cluster's
	// feature level was raised. See upgrade.go.
	late        bool
	slow        time.Duration // extra disk latency
	lag         time.Duration // extra time to apply entries
	pausedUntil time.Duration // paused until this time
	faulty      bool          // clients avoid this member in mild runs; see mild.go

	// incarnation is incremented at each start and stop. Events that were scheduled in an earlier
	// incarnation are ignored.
	incarnation int
	n           *node.Member
	hub         *watch.Hub
	nextID      uint64
	writes      []*replica.AppendTask
	spare       []*replica.AppendTask // spare slice, reused for the member's pending writes
	writing     bool
	writeStart  time.Duration // start time of the current write
	applies     []*replica.ApplyTask
	applying    bool
	waiting     map[uint64]func(outcome)
	held        []func() // events that arrived while the member was paused
	jobs        jobs

	known addresses
	solo  bool // sole member, so reads need no quorum; see Stepper.Solo
	named bool // its name has been published
	ticks int
	// The field leaving is the number of the incarnation, if any, that is stopping because the
	// member was removed.
	leaving int
	// removalNotified is the number of the incarnation in which a peer told this member that it had
	// been removed.
	removalNotified int
	written         uint64          // highest log index on its disk, checkpoints included
	committed       uint64          // highest commit index that it has tried to write
	seen            listing         // member list at the last check
	startRev        int64           // highest revision known to any client when the member started
	withholdName    bool            // do not publish its name
	tokens          map[string]bool // auth tokens from the logins that this member has applied
}

// An outcome is the result of a request to a member.
type outcome struct {
	res     machine.Result
	applied bool // the command was committed and applied
	err     error
	view    *machine.View // the member's state when the request completed
}

func newMember(w *World, slot int) *member {
	m := &member{w: w, slot: slot, name: fmt.Sprintf("m%d", slot), mem: vfs.NewMem(), tokens: map[string]bool{}}
	m.rate = 1 + (2*w.rng.Float64()-1)*w.shape.drift
	m.cfg = node.Config{
		Name: m.name, Dir: "data", Token: "sim", Tick: tick, ElectionTicks: electionTicks,
		FlushBytes: 1, SegmentBytes: w.shape.segmentBytes, KeepBytes: w.shape.keepBytes, NoSync: w.opts.LoseSyncs,
		Machine:          machine.Config{Settings: w.settings(slot), ChunkBytes: 2 << 10, LoggedIn: m.loggedIn},
		Leases:           lease.Config{CheckpointInterval: w.leaseCheckpointInterval()},
		Suspects:         suspects(w.shape.keep),
		NoStrictReconfig: w.shape.lax,
		HealthInterval:   time.Second,
		Load:             w.load,
		ConnectedSince:   m.connectedSince,
		Waits:            m.waits,
		Logger:           w.log.With("member", m.name),
		Wall:             func() time.Time { return time.Unix(0, m.wall()) },
		// Each attempt to join or bootstrap ends after one round of requests. The simulated
		// supervisor then restarts the member, so that the retries happen in virtual time.
		Ask: m.queryPeer, RequestTimeout: time.Nanosecond, Introduce: m.requestAdmission, SeekOnce: true, Admits: true,
	}
	return m
}

// bootstrap creates the members of the initial cluster.
func (w *World) bootstrap() {
	cluster := map[string][]string{}
	for i := range w.opts.Members {
		cluster[fmt.Sprintf("m%d", i)] = []string{fmt.Sprintf("http://m%d:2380", i)}
	}
	var initial []membership.Member
	for i := range w.opts.Members {
		m := newMember(w, i)
		m.cfg.InitialCluster = cluster
		w.members = append(w.members, m)
		w.net.grow()
		urls := cluster[m.name]
		w.net.listen(urls[0], m)
		id := membership.MemberID(urls, m.cfg.Token, 0)
		initial = append(initial, membership.Member{ID: id, PeerURLs: urls})
		w.operator.names[id] = m.name
	}
	slices.SortFunc(initial, func(a, b membership.Member) int { return cmp.Compare(a.ID, b.ID) })
	w.oracle.roster.bootstrap(initial, int(w.shape.learners))
}

func (m *member) wall() int64 { return wallOrigin + int64(m.w.now) + m.skew }

func (m *member) up() bool { return m.n != nil }

// start opens the member from the contents of its disk.
func (m *member) start() {
	m.incarnation++
	m.w.note('s', m.slot, nil)
	m.boot = m.w.now
	m.waiting = map[uint64]func(outcome){}
	m.cfg.FS = vfs.NewFault(m.mem, m.inject)
	m.known = addresses{announced: map[uint64][]string{}}
	m.named, m.solo, m.seen = false, false, listing{}
	m.startRev = max(m.w.acked, m.w.shown)
	m.cfg.Memory = m.chooseMemory()
	n, err := node.OpenMember(context.Background(), m.cfg, func(n *node.Member) node.Hub {
		v := n.View()
		m.hub = watch.NewHub(v.KV.Rev(), func() *mvcc.View { return n.View().KV }, watch.Config{StreamBudget: m.w.shape.streamBudget})
		return &tap{m}
	}, func(first uint64) func() uint64 {
		m.nextID = first
		return m.newID
	})
	if err != nil {
		m.handleStartError(err)
		return
	}
	m.n, m.id = n, n.ID
	if m.disk.damaged {
		m.repairFile()
	}
	m.w.log.Info("start", "member", m.name, "at", m.w.now, "applied", n.View().Index)
	m.w.oracle.checkMembers(m.w, m)
	m.w.saved.checkLoaded(m.w, m)
	if saved := n.Checkpoints.List(); len(saved) > 0 && n.View().Index > saved[0].Index {
		m.w.stats.Seen["log replayed from its files"]++
		m.w.oracle.applied(m.w, m)
	}

	m.updatePeers()
	m.jobs = m.newJobs(m.incarnation)
	m.scheduleTick()
	if n.NeedsVoteFloor() {
		m.learnVoteFloor()
	}

	if m.needsSpare = n.Checkpoints.NeedsSpare(); m.needsSpare {
		m.checkpoint()
	}
	lead := func() { m.step(func(s *node.Stepper) { s.Campaign() }) }
	switch {
	case n.IsNewLoneCluster():
		life := m.incarnation
		m.w.after(bootstrap.GracePeriod, func() { m.do(life, lead) })
	case len(n.View().Members) == 1:
		lead()
	}
	m.publishName(m.incarnation)
}

// chooseMemory gives every third start of an unscripted run too little memory for its log. The oracle
// must already know the entries, because it does not see those that a member applies while it opens.
func (m *member) chooseMemory() int64 {
	turn := m.w.opts.Seed + uint64(m.incarnation)
	if m.w.opts.script != nil || turn%3 != 0 || m.committed > m.w.oracle.lastIndex {
		return 0
	}
	return 1 << (10 + turn%7)
}

// handleStartError handles a failure to open the member. If an injected fault explains the error,
// it schedules another start. Otherwise it fails the run.
func (m *member) handleStartError(err error) {
	switch {
	case m.tooOld(err):
	case m.dead:
		m.crashDisk(m.w.crashMode())
	case m.disk.damaged && m.savesSince > 0 && !m.needsSpare && m.w.stats.Faults["misdirected checkpoint write"] == 0 && errors.Is(err, checkpoint.ErrCorrupt):
		// A damaged checkpoint must not prevent a start if the other one is intact. Runs with
		// misdirected writes are exempt, because such a write may damage a later checkpoint than
		// intended.
		m.w.fail("%s cannot start, although one of its two checkpoints is intact: %v", m.name, err)
		return
	case m.disk.damaged && (errors.Is(err, checkpoint.ErrCorrupt) || errors.Is(err, wal.ErrCorrupt) || m.savesSince == 0 && (errors.Is(err, node.ErrLogGap) || errors.Is(err, node.ErrNoCheckpoint))):
		// The member correctly rejected the corrupt file, so restore the uncorrupted copy of the
		// disk, as an operator would.
		//
		// An error about a gap in the log is also correct. It occurs if the corrupt checkpoint came
		// from the leader: the log was reset at that point, so the member cannot fall back to an
		// older checkpoint.
		m.w.stats.Seen["damage refused"]++
		m.mem, m.disk.damaged, m.disk.flipped = m.disk.mirror, false, bitFlip{}
		if !m.disk.full {
			// Remove the capacity limit, which the disk's mirror still has if it was copied while
			// the disk was full.
			m.mem.SetCapacity(0)
		}
	case m.handleJoinError(err):
		return
	case m.disk.faulted:
	default:
		m.w.fail("%s cannot start: %v", m.name, err)
		return
	}
	m.mem.Kill()
	m.startIn(m.w.between(10*time.Millisecond, time.Second))
}

// startIn starts the member after d, unless it has been started or retired by then.
func (m *member) startIn(d time.Duration) {
	life := m.incarnation
	m.w.after(d, func() {
		if m.incarnation == life && !m.up() && !m.retired {
			m.disk.resetFaulted()
			m.start()
		}
	})
}

func (m *member) newID() uint64 {
	m.nextID++
	return m.nextID - 1
}

// crash stops the member and loses unsynced data according to mode.
func (m *member) crash(mode crashMode) {
	if !m.up() {
		return
	}
	m.w.log.Info("crash", "member", m.name, "at", m.w.now, "mode", mode.String())
	m.w.note('c', m.slot, []byte(mode.String()))
	m.stop()
	m.crashDisk(mode)
	if mode == killed {
		m.closeConnections()
	}
}

// stop ends the process without touching its disk.
func (m *member) stop() {
	m.incarnation++
	m.hub.Close()
	m.n = nil
	m.writes, m.applies, m.writing, m.applying, m.held = nil, nil, false, false, nil
	m.pausedUntil, m.solo = 0, false
	m.waiting = nil // callers that were waiting get no response and time out
}

func (m *member) close() {
	if m.up() {
		m.hub.Close()
		m.n = nil
	}
}

// die handles a fatal error in the member, such as a disk failure, and restarts it shortly
// afterwards. An error that no injected fault explains fails the run.
func (m *member) die(err error) {
	if m.tooOld(err) {
		return
	}
	if !m.dead && !m.disk.faulted {
		m.w.fail("%s stopped unexpectedly: %v", m.name, err)
		return
	}
	mode := m.w.crashMode()
	if !m.dead && m.w.chance(0.5) {
		mode = killed // kill the process without cutting the power
	}
	m.crash(mode)
	m.startIn(m.w.between(10*time.Millisecond, 3*time.Second))
}

func (m *member) clock() time.Duration { return m.clockAt(m.w.now) }

func (m *member) clockAt(at time.Duration) time.Duration {
	return time.Second + time.Duration(float64(at-m.boot)*m.rate)
}

// The method do runs f, unless the member has stopped or restarted since the incarnation given in
// life. If the member is paused, f runs when the member resumes.
func (m *member) do(life int, f func()) {
	if m.incarnation != life || !m.up() || m.w.failure != nil {
		return
	}
	if m.w.now < m.pausedUntil {
		m.held = append(m.held, f)
		return
	}
	f()
}

func (m *member) wakeIn(d time.Duration) {
	life := m.incarnation
	m.w.after(d, func() { m.wake(life) })
}

// wake resumes a paused member and runs the events that arrived in the meantime.
func (m *member) wake(life int) {
	if m.incarnation != life || !m.up() || m.w.now < m.pausedUntil {
		return
	}
	held := m.held
	m.held = nil
	// The events arrived on different connections, so they may be read in any order.
	m.w.rng.Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] })
	for _, f := range held {
		m.do(life, f)
	}
}

// jobs holds a member's recurring callbacks, which are allocated once per incarnation.
type jobs struct{ tick, write, apply func() }

func (m *member) newJobs(life int) jobs {
	write, apply := m.write, m.apply
	return jobs{
		tick: func() {
			if m.incarnation != life || !m.up() {
				return
			}
			// A paused process misses its ticks, as it would with a time.Ticker.
			if m.w.now >= m.pausedUntil {
				m.step((*node.Stepper).Tick)
				if m.ticks++; m.ticks%electionTicks == 0 && m.incarnation == life {
					m.checkVoters()
					m.greet()
				}
				if m.ticks%probeTicks == 0 && m.incarnation == life && m.up() {
					m.probeForeignPeers()
				}
			}
			m.scheduleTick()
		},
		write: func() { m.do(life, write) },
		apply: func() { m.do(life, apply) },
	}
}

func (m *member) scheduleTick() {
	m.w.after(time.Duration(float64(tick)/m.rate), m.jobs.tick)
}

// step calls f on the stepper and carries out the resulting effects.
func (m *member) step(f func(*node.Stepper)) {
	if !m.up() || m.w.failure != nil {
		return
	}
	m.n.Step.SetTime(m.clock(), m.wall())
	f(m.n.Step)
	eff := m.n.Step.Take()
	m.w.noteLevelRaises(eff.Append)
	m.writes = append(m.writes, eff.Append...)
	m.applies = append(m.applies, eff.Apply...)
	for i := range eff.Send {
		e := &eff.Send[i]
		to := m.dial(e.To)
		if to == nil {
			m.n.Step.Unsent(e)
			continue
		}
		frame, err := m.w.frames.encode(&e.Msg)
		if err != nil {
			m.w.fail("encode a peer message: %v", err)
			return
		}
		m.w.net.send(m, to, frame)
	}
	for _, s := range eff.Snapshots {
		m.sendSnapshot(s)
	}
	m.solo = m.n.Step.Solo()
	m.checkRole()
	for _, c := range eff.Done {
		m.w.writes.completed(m, c)
		m.complete(c.ID, outcome{err: c.Err})
	}
	m.startWrite()
	m.startApply()
}

// complete delivers an outcome to the waiting callback, which must not call into the member
// synchronously.
func (m *member) complete(id uint64, o outcome) {
	if f := m.waiting[id]; f != nil {
		delete(m.waiting, id)
		if _, command := m.w.oracle.requests[commandID{m.id, id}]; command && o.err == nil && !o.applied {
			m.w.fail("%s reports command %d as done before applying it", m.name, id)
		}
		o.view = m.n.View()
		m.w.note('d', m.slot, o.res.Body)
		f(o)
	}
}

func (m *member) receive(from *member, urls []string, frame []byte) {
	life := from.incarnation
	if m.w.now < m.pausedUntil {
		m.do(m.incarnation, func() { m.handleFrame(from, life, urls, frame) })
		return
	}
	m.handleFrame(from, life, urls, frame)
}

// handleFrame processes a frame if the member is running and admits the sender. A removed sender
// that is still running is notified of its removal.
func (m *member) handleFrame(from *member, life int, urls []string, frame []byte) {
	if !m.up() {
		return
	}
	m.w.note('r', m.slot, frame)
	if !m.admits(from.id, urls) {
		if m.n.MemberStatus(from.id) == transport.Removed && from.incarnation == life {
			from.handleRemovalNotice(m)
		}
		return
	}
	msg, err := node.DecodeMessage(frame)
	if err != nil {
		m.w.fail("decode a peer message: %v", err)
		return
	}
	if t := msg.Raft.GetType(); t == raftpb.MessageType_MsgAppResp || t == raftpb.MessageType_MsgHeartbeatResp {
		from.answered = max(from.answered, msg.Raft.GetTerm())
	}
	id := from.id
	m.step(func(s *node.Stepper) { s.Receive(id, msg) })
}

// startWrite schedules a write of all queued tasks after a random disk latency.
func (m *member) startWrite() {
	if m.writing || len(m.writes) == 0 {
		return
	}
	m.writing, m.writeStart = true, m.w.now
	m.w.after(m.w.between(50*time.Microsecond, time.Millisecond)+m.slow, m.jobs.write)
}

func (m *member) write() {
	tasks := m.writes
	m.writes, m.spare = m.spare[:0], nil
	m.w.note('l', m.slot, nil)
	for _, t := range tasks {
		m.committed = max(m.committed, t.HardState.GetCommit())
	}

	if err := m.n.Write(tasks); err != nil {
		m.die(err)
		return
	}
	m.writing = false
	for _, t := range tasks {
		m.noteWritten(t)
		m.step(func(s *node.Stepper) { s.Appended(t) })
	}
	if m.n.Moved() {
		m.updatePeers()
	}
	clear(tasks)
	m.spare = tasks
	m.startWrite()
}

func (m *member) noteWritten(t *replica.AppendTask) {
	if t.Snapshot != nil {
		m.written = max(m.written, t.Snapshot.GetMetadata().GetIndex())
	}
	if n := len(t.Entries); n > 0 {
		m.written = max(m.written, t.Entries[n-1].GetIndex())
	}
}

func (m *member) startApply() {
	if m.applying || len(m.applies) == 0 {
		return
	}
	m.applying = true
	takes := m.lag + m.w.between(10*time.Microsecond, 500*time.Microsecond)
	if m.applies[0].Restore != nil || m.w.chance(0.005) {
		// Loading a checkpoint is slow. Applying entries is occasionally slow too.
		takes = m.w.between(time.Millisecond, 400*time.Millisecond)
	}
	m.w.after(takes, m.jobs.apply)
}

func (m *member) apply() {
	t := m.applies[0]
	m.applies = slices.Delete(m.applies, 0, 1)
	m.w.note('a', m.slot, nil)
	m.w.oracle.applying(m.w, m, t)
	done, results, err := m.n.Apply(t)
	if err != nil {
		m.die(err)
		return
	}
	m.applying = false
	m.w.oracle.applied(m.w, m)
	m.w.oracle.checkMembers(m.w, m)
	if t.Restore != nil {
		m.w.saved.checkLoaded(m.w, m)
	}
	m.w.leases.applied(m.w, done)
	outcomes := make([]outcome, len(results))
	for i, r := range results {
		m.w.oracle.checkResult(m.w, m, &r)
		outcomes[i] = outcome{res: r, err: r.Err, applied: true}
	}
	m.step(func(s *node.Stepper) { s.ApplyFinished(done) })
	if len(done.ConfChanges) > 0 || t.Restore != nil {
		m.updatePeers()
	}
	for _, o := range outcomes {
		m.complete(o.res.ID, o)
	}
	if m.n.Removed() {
		m.leave()
	}
	if m.up() && !m.writing {
		if err := m.n.RecordCommit(); err != nil {
			m.die(err)
			return
		}
	}
	m.n.Background(20)
	if m.w.chance(m.w.shape.checkpoints) {
		m.checkpoint()
	}
	m.startApply()
}

func (w *World) leader() *member {
	for _, m := range w.members {
		if m.up() && m.n.Step.Role() == raft.StateLeader {
			return m
		}
	}
	return nil
}
