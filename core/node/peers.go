package node

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/join"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/base/simbug"
)

// Peers returns the peer URLs of all members, including this one. It includes the URLs from updates
// that are in the log but not yet applied. Such an update may have been committed by a leader that
// has since failed, and the old URLs may no longer work.
func (m *Member) Peers() map[uint64][]string {
	v := m.View()
	members := v.Members
	if len(members) == 0 {
		members = m.joined
	}
	peers := map[uint64][]string{}
	for _, p := range members {
		peers[p.ID] = p.PeerURLs
	}
	if simbug.On(simbug.MoveUnseen) {
		return peers
	}
	for _, to := range m.tail.movesAfter(v.Index) {
		if urls, ok := peers[to.id]; ok {
			peers[to.id] = transport.MergeURLs(urls, to.urls)
		}
	}
	return peers
}

// Moved reports whether the result of Peers has changed since the last call to Moved. It considers
// only the URL updates that were written to the log, and ignores changes caused by applying
// entries.
func (m *Member) Moved() bool { return m.tail.moved.Load() && m.tail.moved.Swap(false) }

// MemberStatus returns the status of a member ID in the current view. Members that were added while
// this one was down are unknown.
func (m *Member) MemberStatus(id uint64) transport.MemberStatus {
	v := m.View()
	if isMember(v.Members, id) {
		return transport.Current
	}
	if simbug.On(simbug.RemovedStays) {
		return transport.Unknown
	}
	if _, removed := slices.BinarySearch(v.RemovedMembers, id); removed {
		return transport.Removed
	}
	return transport.Unknown
}

// Removed reports whether this member has applied its own removal.
func (m *Member) Removed() bool { return m.MemberStatus(m.ID) == transport.Removed }

// MayBeNeeded reports whether the cluster may still need this member after its removal. That is the
// case if only one voter remains. Until that voter learns that the removal is committed, it needs
// this member's vote to be elected.
func (m *Member) MayBeNeeded() bool { return len(m.View().ConfState.GetVoters()) == 1 }

// Info returns the JSON-encoded join.Info for a prospective member.
func (m *Member) Info() ([]byte, error) {
	info, err := m.describe()
	if err != nil {
		return nil, err
	}
	return json.Marshal(info)
}

func (m *Member) describe() (join.Info, error) {
	if m.Step.restoring.Load() > 0 {
		return join.Info{}, errors.New("this member is still loading a checkpoint from the leader")
	}
	// Read tail.changed before reading the view, so that Settled is false if the membership changes
	// concurrently.
	changed := m.tail.changed.Load()
	v := m.View()
	info := join.Info{
		Version: join.FirstInfoVersion, Level: v.Level, ClusterID: m.ClusterID, Self: m.ID,
		Index: v.Index, Settled: v.Index >= changed, Members: v.Members, Removed: v.RemovedMembers, Ran: m.tail.namedAfter(v.Index),
		Admits: m.admits,
	}
	info.Ran = append(info.Ran, m.Step.contacts.seen.unnamed(v.Members)...)
	if simbug.On(simbug.MetForgotten) {
		info.Ran = m.tail.namedAfter(v.Index)
	}
	info.Restored = m.restored || m.alone && m.guard == nil
	if v.History.Known() {
		info.History = v.History.String()
	}
	if v.Level > machine.FirstLevel {
		info.Version = join.InfoVersion
	}
	if simbug.On(simbug.VouchEarly) {
		info.Ran = nil
	}
	return info, nil
}

// logTail tracks the membership information in log entries that are not yet applied.
type logTail struct {
	// changed is a log index after which the log contains no membership change.
	changed atomic.Uint64

	// moved is true if the field moves has changed since the last call to Member.Moved.
	moved atomic.Bool

	// last is the highest log index recorded in the fields named and moves. Only the disk goroutine
	// uses it.
	last uint64

	mu    sync.Mutex
	named map[uint64]uint64 // index of each member's last MemberAttributes command
	moves []move            // in log order
}

// A move is an update of a member's peer URLs.
type move struct {
	index, id uint64
	urls      []string
}

// The method record stores the member names and membership changes that it finds in entries. The
// entries are either being appended to the log or replacing the end of the log.
func (t *logTail) record(entries []*raftpb.Entry) {
	if len(entries) == 0 {
		return
	}
	first := entries[0].GetIndex()
	if first <= t.last {
		t.mu.Lock()
		maps.DeleteFunc(t.named, func(_, at uint64) bool { return at >= first })
		moves := len(t.moves)
		t.moves = slices.DeleteFunc(t.moves, func(m move) bool { return m.index >= first })
		t.moved.Store(t.moved.Load() || len(t.moves) < moves)
		t.mu.Unlock()
		t.last = first - 1
	}
	changed := min(t.changed.Load(), first-1)
	for _, e := range entries {
		if e.GetType() != raftpb.EntryType_EntryNormal {
			changed = e.GetIndex()
			t.recordMove(e)
			continue
		}
		for c, err := range machine.Commands(e.GetData()) {
			if err == nil && c.Kind == machine.MemberAttributes {
				t.recordName(c.Member, e.GetIndex())
			}
		}
	}
	t.changed.Store(changed)
}

func (t *logTail) recordName(id, index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.named == nil {
		t.named = map[uint64]uint64{}
	}
	t.named[id], t.last = index, index
}

// recordMove records e if it updates a member's peer URLs. Malformed entries are ignored here and
// detected when they are applied.
func (t *logTail) recordMove(e *raftpb.Entry) {
	cc, err := decodeConfChange(e)
	if err != nil {
		return
	}
	c, err := machine.ParseChangeCommand(cc.GetContext())
	if err != nil || c.Change.Op != membership.UpdatePeer {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.moves = append(t.moves, move{index: e.GetIndex(), id: c.Change.Member.ID, urls: c.Change.Member.PeerURLs})
	t.last = e.GetIndex()
	t.moved.Store(true)
}

// movesAfter returns the URL updates that are not yet applied, and discards the applied ones.
func (t *logTail) movesAfter(applied uint64) []move {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.moves = slices.DeleteFunc(t.moves, func(m move) bool { return m.index <= applied })
	return slices.Clone(t.moves)
}

func (t *logTail) namedAfter(index uint64) (ids []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, at := range t.named {
		if at > index {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// FreshID derives the ID of a new member from its URLs and the time in seconds, as etcd does. If
// that ID was already used, FreshID adds one second at a time until it gets an unused ID.
func (m *Member) FreshID(peerURLs []string, now time.Time) uint64 {
	for at := now.Unix(); ; at++ {
		id := membership.MemberID(peerURLs, "", at)
		if id != 0 && m.MemberStatus(id) == transport.Unknown {
			return id
		}
	}
}

// seenSet is the set of members from which this process has received a message.
type seenSet struct {
	mu  sync.Mutex
	ids []uint64
}

func (m *seenSet) add(id uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !slices.Contains(m.ids, id) {
		m.ids = append(m.ids, id)
	}
}

// unnamed returns the IDs of the members that are in the set but have not published a name.
func (m *seenSet) unnamed(members []membership.Member) (ids []uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range members {
		if p.Name == "" && slices.Contains(m.ids, p.ID) {
			ids = append(ids, p.ID)
		}
	}
	return ids
}

func isMember(members []membership.Member, id uint64) bool {
	for i := range members { // avoid copying each Member: this runs for every message
		if members[i].ID == id {
			return true
		}
	}
	return false
}
