package simtest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sort"

	"go.etcd.io/etcd/api/v3/membershippb"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

// A roster is the membership according to the committed log. It implements etcd's membership rules
// independently of core/membership, and every member's member list is checked against it.
type roster struct {
	members     []membership.Member // sorted by ID; copied on write
	removed     []uint64            // sorted; copied on write
	maxLearners int

	past     []rosterAt          // every state, with the index at which it began
	verdicts map[commandID]error // result of each committed change
	added    map[uint64]bool     // all IDs ever added, to detect reuse
}

type rosterAt struct {
	index   uint64
	members []membership.Member
	removed []uint64
}

// bootstrap records the initial cluster at index 1.
func (r *roster) bootstrap(members []membership.Member, maxLearners int) {
	r.members, r.maxLearners = members, maxLearners
	r.verdicts, r.added = map[commandID]error{}, map[uint64]bool{}
	for _, m := range members {
		r.added[m.ID] = true
	}
	r.record(1)
}

func (r *roster) record(index uint64) { r.past = append(r.past, rosterAt{index, r.members, r.removed}) }

// at returns the membership after the entry at index.
func (r *roster) at(index uint64) rosterAt {
	i := sort.Search(len(r.past), func(i int) bool { return r.past[i].index > index })
	return r.past[i-1]
}

func (r *roster) isRemoved(id uint64) bool { return slices.Contains(r.removed, id) }

func (r *roster) lookup(id uint64) *membership.Member {
	for i := range r.members {
		if r.members[i].ID == id {
			return &r.members[i]
		}
	}
	return nil
}

func (r *roster) voters() int {
	n := 0
	for _, m := range r.members {
		if !m.IsLearner {
			n++
		}
	}
	return n
}

// change applies a committed configuration change, or returns the reason why it is invalid.
func (r *roster) change(index uint64, c membership.Change) error {
	if err := r.validate(c); err != nil {
		return err
	}
	members := slices.Clone(r.members)
	i := slices.IndexFunc(members, func(m membership.Member) bool { return m.ID == c.Member.ID })
	switch c.Op {
	case membership.AddVoter, membership.AddLearner:
		m := c.Member
		m.IsLearner = c.Op == membership.AddLearner
		members = append(members, m)
		slices.SortFunc(members, func(a, b membership.Member) int { return cmp.Compare(a.ID, b.ID) })
		r.added[m.ID] = true
	case membership.Promote:
		members[i].IsLearner = false
	case membership.UpdatePeer:
		members[i].PeerURLs = c.Member.PeerURLs
	case membership.Remove:
		members = slices.Delete(members, i, i+1)
		r.removed = slices.Sorted(slices.Values(append(slices.Clone(r.removed), c.Member.ID)))
	}
	r.members = members
	r.record(index)
	return nil
}

func (r *roster) validate(c membership.Change) error {
	id, m := c.Member.ID, r.lookup(c.Member.ID)
	adds := c.Op == membership.AddVoter || c.Op == membership.AddLearner
	taken := slices.ContainsFunc(r.members, func(o membership.Member) bool {
		return o.ID != id && slices.ContainsFunc(o.PeerURLs, func(u string) bool { return slices.Contains(c.Member.PeerURLs, u) })
	})
	switch {
	case r.isRemoved(id):
		return membership.ErrIDRemoved
	case adds && m != nil:
		return membership.ErrIDExists
	case !adds && m == nil:
		return membership.ErrIDNotFound
	case taken:
		return membership.ErrPeerURLExists
	case c.Op == membership.AddLearner && len(r.members)-r.voters() >= r.maxLearners:
		return membership.ErrTooManyLearners
	case c.Op == membership.Promote && !m.IsLearner:
		return membership.ErrNotLearner
	case c.Op == membership.Remove && !m.IsLearner && r.voters() == 1:
		return membership.ErrLastVoter
	}
	return nil
}

// setAttributes records the name and client URLs that a member published.
func (r *roster) setAttributes(index uint64, body []byte) error {
	var req membershippb.ClusterMemberAttrSetRequest
	if err := proto.Unmarshal(body, &req); err != nil {
		return err
	}
	i := slices.IndexFunc(r.members, func(m membership.Member) bool { return m.ID == req.GetMember_ID() })
	if i < 0 {
		return nil // the member has been removed
	}
	r.members = slices.Clone(r.members)
	r.members[i].Name, r.members[i].ClientURLs = req.GetMemberAttributes().GetName(), req.GetMemberAttributes().GetClientUrls()
	r.record(index)
	return nil
}

// reconfigure applies a configuration change that no member has applied before.
func (t *oracle) reconfigure(w *World, m *member, e *raftpb.Entry) {
	cc := new(raftpb.ConfChangeV2)
	var c machine.ChangeCommand
	err := proto.Unmarshal(e.GetData(), cc)
	if err == nil {
		c, err = machine.ParseChangeCommand(cc.GetContext())
	}
	if err != nil {
		w.fail("%s: entry %d is not a configuration change: %v", m.name, e.GetIndex(), err)
		return
	}
	id := commandID{c.Member, c.ID}
	if _, again := t.roster.verdicts[id]; again {
		w.fail("%s: the change %v of member %x appears in the log twice, again at %d", m.name, c.Change, c.Member, e.GetIndex())
	}
	wasThere := t.roster.added[c.Change.Member.ID]
	verdict := t.roster.change(e.GetIndex(), c.Change)
	t.roster.verdicts[id] = verdict
	w.log.Info("change", "at", w.now, "index", e.GetIndex(), "change", fmt.Sprintf("%+v", c.Change), "verdict", verdict)
	if verdict != nil {
		w.stats.Seen["change refused by all"]++
		return
	}
	w.stats.Seen["members changed"]++
	adds := c.Change.Op == membership.AddVoter || c.Change.Op == membership.AddLearner
	if adds && wasThere {
		w.fail("%s: id %x was reused at index %d", m.name, c.Change.Member.ID, e.GetIndex())
	}
	if host := w.memberOf(c.Change.Member.ID); c.Change.Op == membership.Promote && (host == nil || host.written == 0) {
		w.fail("%s: a learner with an empty log was promoted at index %d", m.name, e.GetIndex())
	}
}

// checkMembers compares a member's list and its raft configuration with the committed membership.
func (t *oracle) checkMembers(w *World, m *member) {
	v := m.n.View()
	if v.Index == 0 {
		return // the member has no state yet
	}
	seen := listing{v.ConfState, len(v.RemovedMembers), nil}
	if len(v.Members) > 0 {
		seen.first = &v.Members[0]
	}
	if seen == m.seen {
		return
	}
	m.seen = seen
	want := t.roster.at(v.Index)
	if !slices.EqualFunc(v.Members, want.members, sameMember) || !slices.Equal(v.RemovedMembers, want.removed) {
		w.fail("%s has the members %+v and removed IDs %x after index %d, but the committed log gives %+v and %x",
			m.name, v.Members, v.RemovedMembers, v.Index, want.members, want.removed)
		return
	}
	var voters, learners []uint64
	for _, p := range want.members {
		if p.IsLearner {
			learners = append(learners, p.ID)
		} else {
			voters = append(voters, p.ID)
		}
	}
	if cs := v.ConfState; !slices.Equal(cs.GetVoters(), voters) || !slices.Equal(cs.GetLearners(), learners) || len(cs.GetVotersOutgoing()) > 0 {
		w.fail("%s has the raft voters %x and learners %x after index %d, but the committed log gives %x and %x",
			m.name, cs.GetVoters(), cs.GetLearners(), v.Index, voters, learners)
	}
}

// checkVoters compares raft's voters with the voters in the member's published view. It does
// nothing while a write or an apply is pending.
func (m *member) checkVoters() {
	if !m.up() || m.writing || m.applying || len(m.writes)+len(m.applies) > 0 {
		return
	}
	if list := m.n.View().ConfState.GetVoters(); !slices.Equal(m.n.Step.Voters(), list) {
		m.w.fail("%s: raft counts the votes of %x, but the voters are %x", m.name, m.n.Step.Voters(), list)
	}
}

// checkRole checks that a learner never campaigns. If the member has stored a checkpoint but not
// yet loaded it, the check uses that checkpoint's membership, as raft does.
func (m *member) checkRole() {
	if m.n.Step.Role() == raft.StateFollower {
		return
	}
	members := m.n.View().Members
	for _, t := range m.applies {
		if t.Restore != nil {
			members = m.w.oracle.roster.at(t.Restore.GetMetadata().GetIndex()).members
		}
	}
	for _, p := range members {
		if p.ID == m.id && p.IsLearner {
			m.w.fail("%s is a learner but has the raft role %v", m.name, m.n.Step.Role())
		}
	}
}

// A listing identifies a member list cheaply, so that an unchanged list is not checked again.
// Comparing pointers is enough, because successive views share the data that has not changed.
type listing struct {
	conf    *raftpb.ConfState
	removed int
	first   *membership.Member
}

func sameMember(a, b membership.Member) bool {
	return a.ID == b.ID && a.Name == b.Name && a.IsLearner == b.IsLearner &&
		slices.Equal(a.PeerURLs, b.PeerURLs) && slices.Equal(a.ClientURLs, b.ClientURLs)
}

// checkResponse compares the response to a change with the change's committed result.
func (r *roster) checkResponse(w *World, q *request) {
	verdict, committed := r.verdicts[q.id]
	switch {
	case !q.known:
	case q.applied && !committed:
		w.fail("%s reported the uncommitted change %+v as applied, with the result %v", q.via, q.change, q.err)
	case q.applied && (verdict == nil) != (q.err == nil), q.applied && verdict != nil && !errors.Is(q.err, verdict):
		w.fail("%s responded to the change %+v with %v, but its committed result is %v", q.via, q.change, q.err, verdict)
	case !q.applied && q.err == nil:
		w.fail("%s acknowledged the change %+v before it was applied", q.via, q.change)
	case !q.applied && q.refused() && committed:
		w.fail("%s refused the change %+v with %v, but it was committed", q.via, q.change, q.err)
	}
}
