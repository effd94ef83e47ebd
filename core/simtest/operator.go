package simtest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node"
)

// The operator simulates an administrator who changes the cluster's membership. It sends each
// request to a random member and relies on that member's possibly stale member list. Its actions
// are scheduled like faults, so they overlap with all other faults.
type operator struct {
	w        *World
	requests []*request
	pending  int               // requests without an outcome
	names    map[uint64]string // names of the hosts that the operator added, by member ID
	replaced *member           // host being replaced, which may be dead
	timeout  time.Duration     // request timeout
}

// A request is one membership change that the operator requested.
type request struct {
	via     string
	id      commandID
	change  membership.Change
	known   bool  // a response arrived
	applied bool  // the change was applied, and the response reports the result
	err     error // error in the response
}

// refused reports whether the response guarantees that the change was not proposed.
func (q *request) refused() bool {
	return q.known && !q.applied && q.err != nil && !errors.Is(q.err, node.ErrLeaderChanged)
}

// accepted reports whether the change was applied successfully.
func (q *request) accepted() bool { return q.known && q.applied && q.err == nil }

// requestTimeout equals the default request timeout in package core/node.
const requestTimeout = 7 * time.Second

func (op *operator) init(w *World) {
	op.w, op.names, op.timeout = w, map[uint64]string{}, cmp.Or(op.timeout, requestTimeout)
}

// request submits a change through a member, as Node.changeOnce does.
func (op *operator) request(via *member, c membership.Change, then func(*request)) {
	w := op.w
	q := &request{via: via.name, change: c}
	op.requests = append(op.requests, q)
	op.pending++
	over := false
	end := func(o outcome, known bool) {
		if over {
			return
		}
		over = true
		op.pending--
		q.known, q.applied, q.err = known, o.applied, o.err
		w.log.Info("answer", "at", w.now, "change", fmt.Sprintf("%+v", c), "known", known, "applied", o.applied, "error", o.err)
		if known {
			w.oracle.roster.checkResponse(w, q)
		}
		if then != nil {
			then(q)
		}
	}
	via.do(via.incarnation, func() {
		id := via.newID()
		q.id = commandID{via.id, id}
		cc, err := machine.ConfChangeContext(machine.Command{ID: id, Member: via.id}, c)
		if err != nil {
			w.fail("encode %+v: %v", c, err)
			return
		}
		via.waiting[id] = func(o outcome) {
			op.confirm(via, via.incarnation, c, o, func() { w.after(w.between(0, time.Millisecond), func() { end(o, true) }) })
		}
		via.step(func(s *node.Stepper) { s.ChangeMembers(id, via.clock()+op.timeout, cc.GetContext()) })
	})
	w.after(op.timeout, func() { end(outcome{}, false) })
}

// confirm simulates Node.confirm, the step that runs after a membership change is applied and
// before the response is sent.
func (op *operator) confirm(via *member, life int, c membership.Change, o outcome, then func()) {
	if !node.NeedsConfirmation(c) || !o.applied || o.err != nil || via.incarnation == life && via.n.Removed() {
		then()
		return
	}
	via.do(life, func() {
		id := via.newID()
		via.waiting[id] = func(confirmed outcome) {
			if confirmed.err == nil {
				then()
				return
			}
			op.w.after(tick, func() { op.confirm(via, life, c, o, then) })
		}
		via.proposeEncoded(id, machine.Noop, nil)
	})
}

// checkResponses checks all responses again, against the complete history.
func (op *operator) checkResponses() {
	for _, q := range op.requests {
		op.w.oracle.roster.checkResponse(op.w, q)
	}
}

// via returns a random member that is serving, or nil if there is none.
func (op *operator) via() *member {
	var up []*member
	for _, m := range op.w.members {
		if m.up() && op.w.now >= m.pausedUntil && m.n.View().Index > 0 {
			up = append(up, m)
		}
	}
	if len(up) == 0 {
		return nil
	}
	return up[op.w.rng.IntN(len(up))]
}

// freshURL returns a peer URL that has never been used.
func (w *World) freshURL() string {
	w.urls++
	return fmt.Sprintf("http://h%d:2380", w.urls)
}

// maxMembers returns the size to which the cluster may grow.
func (w *World) maxMembers() int { return w.opts.Members + 2 }

// add requests a new member and starts its host, possibly before the change is committed.
func (op *operator) add(via *member, url, name string, learner bool) bool {
	w := op.w
	v := via.n.View()
	if len(v.Members) >= w.maxMembers() || len(w.members) >= maxHosts || !learner && !op.mayAddVoter() {
		return false
	}
	peers := op.peersOf(via, name)
	c := membership.Change{Op: membership.AddVoter}
	if learner {
		c.Op = membership.AddLearner
	}
	urls := []string{url}
	c.Member = membership.Member{ID: via.n.FreshID(urls, via.cfg.Wall()), PeerURLs: urls, IsLearner: learner}
	op.names[c.Member.ID] = name
	host := w.newHost(url, name, peers)
	host.startIn(w.between(0, 3*time.Second))
	op.request(via, c, func(q *request) {
		if q.refused() || q.applied && q.err != nil {
			if host.id == c.Member.ID && c.Member.ID != 0 {
				w.fail("%s joined as %x, which was refused: %v", host.name, host.id, q.err)
			}
			host.retire()
		}
	})
	return true
}

// mayAddVoter reports whether another voter can be added safely. If strict reconfiguration checks
// are off, the operator itself must wait until the previously added voter has started.
//
// Without that wait, the cluster could get stuck. Of four voters, two might not have started yet,
// and the other two might have an uncommitted membership change in their logs. The two new voters
// could then never join.
func (op *operator) mayAddVoter() bool {
	coming := func(p membership.Member) bool { return !p.IsLearner && op.w.memberOf(p.ID) == nil }
	return !op.w.shape.lax || op.pending == 0 && !slices.ContainsFunc(op.w.oracle.roster.members, coming)
}

// peersOf returns the initial peers for the named host. It takes them from the member list that the
// member "via" currently has.
func (op *operator) peersOf(via *member, name string) map[string][]string {
	peers := map[string][]string{}
	for _, p := range via.n.View().Members {
		if known := op.names[p.ID]; known != "" && known != name {
			peers[known] = p.PeerURLs
		}
	}
	return peers
}

// refreshPeers updates the initial peers of a host that cannot reach or join the cluster.
func (op *operator) refreshPeers(host *member) {
	if via := op.via(); via != nil {
		own := host.cfg.InitialCluster[host.cfg.Name]
		host.cfg.InitialCluster = op.peersOf(via, host.cfg.Name)
		host.cfg.InitialCluster[host.cfg.Name] = own
	}
}

// maxHosts limits the number of hosts that a run creates.
const maxHosts = 24

// pickMember returns a random matching entry of the given member's member list.
func (op *operator) pickMember(via *member, fits func(membership.Member) bool) (membership.Member, bool) {
	all := slices.DeleteFunc(slices.Clone(via.n.View().Members), func(m membership.Member) bool { return !fits(m) })
	if len(all) == 0 {
		return membership.Member{}, false
	}
	return all[op.w.rng.IntN(len(all))], true
}

func anyMember(membership.Member) bool { return true }

// notJustLost returns false if the host of member p was retired (shut down for good) in the last
// five seconds. The leader may still consider such a member healthy, and promoting it could cost
// the cluster its quorum.
func (op *operator) notJustLost(p membership.Member) bool {
	host := op.w.memberOf(p.ID)
	return host == nil || !host.retired || op.w.now-host.retiredAt > 5*time.Second
}

// operations returns the kinds of membership change that a run chooses from.
func operations() []faultKind {
	kind := func(name string, weight int, do func(op *operator, via *member) bool) faultKind {
		return faultKind{name, weight, func(w *World, _ *member) bool {
			via := w.operator.via()
			return via != nil && do(&w.operator, via)
		}}
	}
	return []faultKind{
		kind("add learner", 7, func(op *operator, via *member) bool {
			url := op.w.freshURL()
			return op.add(via, url, op.w.hostName(), true)
		}),
		kind("add voter", 4, func(op *operator, via *member) bool {
			url := op.w.freshURL()
			return op.add(via, url, op.w.hostName(), false)
		}),
		kind("promote", 9, (*operator).promote),
		kind("remove", 6, (*operator).remove),
		kind("replace", 5, (*operator).replace),
		kind("join by itself", 3, (*operator).startSelfJoiner),
		kind("lost disk, joins by itself", 5, (*operator).wipeAndRejoin),
		kind("update peer URLs", 4, (*operator).move),
		kind("bad change", 3, (*operator).requestInvalid),
		kind("two changes at once", 3, (*operator).requestTwo),
		kind("changes while the leader changes", 3, (*operator).requestDuringTransfer),
	}
}

// hostName returns the name for the next host.
func (w *World) hostName() string { return fmt.Sprintf("m%d", len(w.members)) }

func (op *operator) promote(via *member) bool {
	m, ok := op.pickMember(via, func(p membership.Member) bool { return p.IsLearner && op.notJustLost(p) })
	if ok {
		op.request(via, membership.Change{Op: membership.Promote, Member: membership.Member{ID: m.ID}}, nil)
	}
	return ok
}

// remove removes a random member. It usually does nothing if the cluster is below its initial size.
// If some member's host is permanently down, remove chooses only among such members, because the
// leader may not have noticed that the host is down.
func (op *operator) remove(via *member) bool {
	if len(via.n.View().Members) < op.w.opts.Members && op.w.chance(0.8) {
		return false
	}
	lost := func(p membership.Member) bool { host := op.w.memberOf(p.ID); return host != nil && host.retired }
	m, ok := op.pickMember(via, anyMember)
	if !ok || !lost(m) && slices.ContainsFunc(op.w.oracle.roster.members, lost) {
		return false
	}
	op.request(via, membership.Change{Op: membership.Remove, Member: membership.Member{ID: m.ID}}, nil)
	return true
}

// replace removes a member, which may have lost its disk, and adds a new one, possibly on the same
// machine.
func (op *operator) replace(via *member) bool {
	w := op.w
	if op.replaced != nil || len(w.members) >= maxHosts {
		return false
	}
	m, ok := op.pickMember(via, anyMember)
	host := w.memberOf(m.ID)
	if !ok || host == nil || host.retired || w.oracle.roster.voters() < 3 && !m.IsLearner {
		return false
	}
	op.replaced = host
	if w.chance(0.5) && op.canLose(host) {
		host.retire()
	}
	op.replaceStep(host, m, 5)
	return true
}

// canLose reports whether host can be retired without losing the quorum. That requires that no
// membership change is pending and that a majority of the voters remains. If strict reconfiguration
// checks are off, canLose always returns false, because the next change could then lose the quorum.
func (op *operator) canLose(host *member) bool {
	w := op.w
	underWay := func(q *request) bool {
		_, committed := w.oracle.roster.verdicts[q.id]
		return !committed && !q.refused()
	}
	if w.shape.lax || slices.ContainsFunc(op.requests, underWay) {
		return false
	}
	there := 0
	for _, p := range w.oracle.roster.members {
		if m := w.memberOf(p.ID); !p.IsLearner && m != nil && !m.retired && m != host {
			there++
		}
	}
	p := w.oracle.roster.lookup(host.id)
	return p == nil || p.IsLearner || there > w.oracle.roster.voters()/2
}

func (op *operator) replaceStep(host *member, m membership.Member, tries int) {
	w := op.w
	again := func() {
		if tries == 0 || w.calm {
			op.replaced = nil // give up; if the member is dead, cleanUp removes it later
			return
		}
		w.after(time.Second, func() { op.replaceStep(host, m, tries-1) })
	}
	via := op.via()
	if via == nil {
		again()
		return
	}
	op.request(via, membership.Change{Op: membership.Remove, Member: membership.Member{ID: m.ID}}, func(q *request) {
		if !q.accepted() && !errors.Is(q.err, membership.ErrIDRemoved) && !errors.Is(q.err, membership.ErrIDNotFound) {
			again()
			return
		}
		op.replaced = nil
		url, name := w.freshURL(), w.hostName()
		if w.chance(0.5) { // the same machine, with an empty disk
			host.retire()
			url, name = m.PeerURLs[0], host.cfg.Name
		}
		if via := op.via(); via != nil && !w.calm && w.net.at[url] == nil {
			op.add(via, url, name, m.IsLearner || w.chance(0.5))
		}
	})
}

// move changes a member's peer URL. The host listens on both URLs until shortly after the change is
// committed.
func (op *operator) move(via *member) bool {
	w := op.w
	m, ok := op.pickMember(via, anyMember)
	host := w.memberOf(m.ID)
	if !ok || host == nil || host.retired {
		return false
	}
	url := w.freshURL()
	w.net.listen(url, host)
	op.request(via, membership.Change{Op: membership.UpdatePeer, Member: membership.Member{ID: m.ID, PeerURLs: []string{url}}}, func(q *request) {
		switch {
		case q.accepted():
			w.after(w.between(0, 3*time.Second), func() {
				for _, old := range m.PeerURLs {
					w.net.unlisten(old, host)
				}
			})
		case q.refused(), q.applied:
			w.net.unlisten(url, host)
		}
	})
	return true
}

// requestInvalid requests an invalid change. Either the leader must reject it, or every member must
// reject it when it is applied.
func (op *operator) requestInvalid(via *member) bool {
	w := op.w
	// The request to promote m might succeed, so choose a member that is alive.
	m, ok := op.pickMember(via, op.notJustLost)
	if !ok {
		return false
	}
	removed := uint64(42)
	if ids := via.n.View().RemovedMembers; len(ids) > 0 {
		removed = ids[w.rng.IntN(len(ids))]
	}
	fresh := membership.Member{ID: via.n.FreshID(m.PeerURLs, via.cfg.Wall()), PeerURLs: m.PeerURLs}
	changes := []membership.Change{
		{Op: membership.AddVoter, Member: membership.Member{ID: removed, PeerURLs: []string{w.freshURL()}}},
		// This change is invalid only while the URL is in use, so it might succeed. Adding a
		// learner by accident is safer than adding a voter.
		{Op: membership.AddLearner, Member: fresh},
		{Op: membership.Promote, Member: membership.Member{ID: m.ID}},
		{Op: membership.Remove, Member: membership.Member{ID: removed}},
		{Op: membership.UpdatePeer, Member: membership.Member{ID: removed, PeerURLs: []string{w.freshURL()}}},
	}
	if removed == 42 {
		changes = changes[1:]
	}
	op.request(via, changes[w.rng.IntN(len(changes))], nil)
	return true
}

// requestTwo submits two changes at the same time.
func (op *operator) requestTwo(via *member) bool {
	other := op.via()
	kinds := []func(*operator, *member) bool{(*operator).promote, (*operator).remove, (*operator).move, (*operator).requestInvalid}
	first := kinds[op.w.rng.IntN(len(kinds))](op, via)
	if other == nil || !other.up() {
		return first
	}
	return kinds[op.w.rng.IntN(len(kinds))](op, other) && first
}

// requestDuringTransfer requests changes during a leadership transfer. The new leader must not
// accept a change before it has applied the first entry of its term.
func (op *operator) requestDuringTransfer(*member) bool {
	w := op.w
	l := w.leader()
	if l == nil || w.now < l.pausedUntil {
		return false
	}
	l.step(transferLeadership)
	for range 5 {
		w.after(w.between(0, 200*time.Millisecond), func() {
			if via := op.via(); via != nil && !w.calm {
				op.requestInvalid(via)
			}
		})
	}
	return true
}

// cleanUp runs every second and removes members that have no host. requestInvalid can create such a
// member, because its invalid change may become valid before it is applied. If there is no leader,
// cleanUp instead starts a host for the member, to restore the quorum.
func (op *operator) cleanUp() {
	w := op.w
	w.after(time.Second, op.cleanUp)
	if op.pending > 0 {
		return
	}
	via := op.via()
	if via == nil {
		return
	}
	// Without a leader, start a host for the member instead of removing it.
	for _, p := range w.oracle.roster.members {
		if w.leader() == nil && w.memberOf(p.ID) == nil && w.net.at[p.PeerURLs[0]] == nil {
			op.names[p.ID] = w.hostName()
			w.newHost(p.PeerURLs[0], op.names[p.ID], op.peersOf(via, op.names[p.ID])).start()
			return
		}
	}
	for _, p := range w.oracle.roster.members {
		if host := w.memberOf(p.ID); host == nil && !op.isJoining(p) || host != nil && host.retired {
			op.request(via, membership.Change{Op: membership.Remove, Member: membership.Member{ID: p.ID}}, nil)
			return
		}
	}
}

// isJoining reports whether a host is about to join the cluster as p, a member that was already
// added.
func (op *operator) isJoining(p membership.Member) bool {
	return slices.ContainsFunc(p.PeerURLs, func(u string) bool { m := op.w.net.at[u]; return m != nil && !m.retired && m.id == 0 })
}
