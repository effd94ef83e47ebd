package machine

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/membershippb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// A RaisedAlarm is an active alarm.
type RaisedAlarm struct {
	Member uint64
	Type   pb.AlarmType
}

// An alarmList is sorted by type, then by member. A list is never modified in place, so views can
// share it.
type alarmList []RaisedAlarm

func compareAlarms(a, b RaisedAlarm) int {
	return cmp.Or(cmp.Compare(a.Type, b.Type), cmp.Compare(a.Member, b.Member))
}

func (l alarmList) has(t pb.AlarmType) bool {
	for _, a := range l {
		if a.Type == t {
			return true
		}
	}
	return false
}

// setAlarm raises or clears one alarm and reports whether that changed anything.
func (m *Machine) setAlarm(a RaisedAlarm, raised bool) bool {
	i, found := slices.BinarySearchFunc(m.alarms, a, compareAlarms)
	if found == raised {
		return false
	}
	next := slices.Clone(m.alarms)
	effect := uint64(a.Type)
	if raised {
		next = slices.Insert(next, i, a)
		effect += 256
	} else {
		next = slices.Delete(next, i, i+1)
	}
	m.alarms = next
	m.hash.fold(effectAlarm, a.Member, effect)
	return true
}

func (m *Machine) applyAlarm(body []byte, want bool) ([]byte, error) {
	var r pb.AlarmRequest
	if err := proto.Unmarshal(body, &r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	a := RaisedAlarm{Member: r.MemberID, Type: r.Alarm}
	var shown []RaisedAlarm
	switch r.Action {
	case pb.AlarmRequest_GET:
		for _, a := range m.alarms {
			if r.Alarm == pb.AlarmType_NONE || r.Alarm == a.Type {
				shown = append(shown, a)
			}
		}
	case pb.AlarmRequest_ACTIVATE:
		if r.Alarm != pb.AlarmType_NONE {
			m.setAlarm(a, true)
			shown = append(shown, a)
		}
	case pb.AlarmRequest_DEACTIVATE:
		if m.setAlarm(a, false) {
			shown = append(shown, a)
		}
		m.full = m.full && m.alarms.has(pb.AlarmType_NOSPACE)
		if r.Alarm == pb.AlarmType_NOSPACE {
			m.shortage = shortage{}
		}
		m.disputed = m.disputed && m.alarms.has(pb.AlarmType_CORRUPT)
	}
	if !want {
		return nil, nil
	}
	reply := emptyReply(true)
	for _, a := range shown {
		reply = pbwire.AppendBytes(reply, 2, a.encode())
	}
	return reply, nil
}

// encode returns the alarm as an encoded etcdserverpb.AlarmMember.
func (a RaisedAlarm) encode() []byte {
	return pbwire.AppendInt(pbwire.AppendInt(nil, 1, int64(a.Member)), 2, int64(a.Type))
}

// applyClusterVersion raises the cluster version, which selects the semantics that all members
// follow. It rejects a downgrade. If the version is newer than this release supports, the error is
// fatal, because the member's state would diverge from the others'.
func (m *Machine) applyClusterVersion(body []byte, want bool) ([]byte, error) {
	var r membershippb.ClusterVersionSetRequest
	if err := proto.Unmarshal(body, &r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	v, err := parseVersion(r.Ver)
	if err != nil {
		return nil, err
	}
	if isNewerVersion(r.Ver) {
		return nil, fmt.Errorf("%w: the cluster version is %s, but this release supports only up to %s", ErrUnknownCommand, r.Ver, Latest.EtcdVersion())
	}
	if m.clusterVersion != "" {
		if now, _ := parseVersion(m.clusterVersion); slices.Compare(v[:], now[:]) < 0 {
			return nil, fmt.Errorf("%w: %s is below the current version %s", ErrBadVersion, r.Ver, m.clusterVersion)
		}
	}
	m.clusterVersion = r.Ver
	m.hash.fold(effectVersion, 0, digest([]byte(r.Ver)))
	return emptyReply(want), nil
}

// isNewerVersion reports whether version, which must be valid, is newer than this release supports.
func isNewerVersion(version string) bool {
	v, _ := parseVersion(version)
	own, _ := parseVersion(Latest.EtcdVersion())
	return slices.Compare(v[:2], own[:2]) > 0
}

// parseVersion parses "major.minor.patch".
func parseVersion(s string) (v [3]int, err error) {
	parts := strings.Split(s, ".")
	if len(parts) != len(v) {
		return v, fmt.Errorf("%w: %q is not of the form 3.7.0", ErrBadVersion, s)
	}
	for i, p := range parts {
		if v[i], err = strconv.Atoi(p); err != nil || v[i] < 0 {
			return v, fmt.Errorf("%w: %q is not of the form 3.7.0", ErrBadVersion, s)
		}
	}
	return v, nil
}

func (m *Machine) applyMemberAttributes(body []byte, want bool) ([]byte, error) {
	var r membershippb.ClusterMemberAttrSetRequest
	if err := proto.Unmarshal(body, &r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	id := r.GetMember_ID()
	if !m.members.SetAttributes(id, r.GetMemberAttributes().GetName(), r.GetMemberAttributes().GetClientUrls()) {
		return nil, fmt.Errorf("%w: %s", membership.ErrIDNotFound, membership.FormatID(id))
	}
	m.foldMember(id)
	return emptyReply(want), nil
}

func (m *Machine) foldMember(id uint64) {
	member, ok := m.members.Lookup(id)
	if !ok {
		m.hash.fold(effectMember, id, 0)
		return
	}
	b := pbwire.AppendBool(nil, 1, member.IsLearner)
	b = pbwire.AppendBytes(b, 2, []byte(member.Name))
	for _, u := range member.PeerURLs {
		b = pbwire.AppendBytes(b, 3, []byte(u))
	}
	for _, u := range member.ClientURLs {
		b = pbwire.AppendBytes(b, 4, []byte(u))
	}
	m.hash.fold(effectMember, id, digest(b))
}

func (m *Machine) applySettings(body []byte, want bool) ([]byte, error) {
	s, err := m.settings.merge(body)
	if err != nil {
		return nil, err
	}
	m.settings = s
	m.members.SetMaxLearners(int(s.MaxLearners))
	m.hash.fold(effectSettings, 0, digest(s.Encode()))
	return emptyReply(want), nil
}

// applyHashCheck compares the leader's hash at an earlier index with this member's hash at that
// index, and queues the result for TakeChecks. If the hashes differ, a later HashVerdict command
// decides by majority which member is wrong.
//
// Hashes are not kept across restarts, so the check is skipped if the index is from before this
// member's last restart.
func (m *Machine) applyHashCheck(body []byte, want bool) ([]byte, error) {
	index, hash, comparable, err := parseHashCheck(body)
	if err != nil {
		return nil, err
	}
	if own, known := m.recent.at(index); known && comparable {
		m.recordCheck(Checked{Index: index, Hash: own, Differs: own != hash})
	}
	return emptyReply(want), nil
}

// applyVerdict applies a HashVerdict command. It returns ErrDiverged if this member's hash at the
// verdict's index differs from the majority's hash.
//
// If no hash had a majority, it raises the CORRUPT alarm. A later verdict with a majority clears
// that alarm. A verdict never clears an alarm that an operator raised, because the operator may
// have found a difference that these hashes cannot detect.
func (m *Machine) applyVerdict(body []byte, want bool) ([]byte, error) {
	v, comparable, err := parseVerdict(body)
	if err != nil {
		return nil, err
	}
	if v.Undecided {
		var ids []string
		for _, id := range v.Diverged {
			m.disputed = true
			m.setAlarm(RaisedAlarm{Member: id, Type: pb.AlarmType_CORRUPT}, true)
			ids = append(ids, membership.FormatID(id))
		}
		own, _ := m.hashAt(v.Index)
		m.log.Error("rejecting requests because the members' data differs and no majority has the same hash; "+
			"start the members that are down, or remove the diverged member", "members", ids, "index", v.Index, "own", fmt.Sprintf("%016x", own))
		return emptyReply(want), nil
	}
	if own, known := m.hashAt(v.Index); known && comparable && own != v.Hash {
		return nil, fmt.Errorf("%w: at index %d, this member's hash is %016x, but the majority's hash is %016x", ErrDiverged, v.Index, own, v.Hash)
	}
	for _, a := range m.alarms { // setAlarm replaces the slice, so iterating is safe
		if a.Type == pb.AlarmType_CORRUPT && m.disputed {
			m.setAlarm(a, false)
		}
	}
	m.disputed = false
	if m.index < m.replayEnd {
		return emptyReply(want), nil
	}
	for _, id := range v.Diverged {
		// Copy the slice, because views share it.
		m.diverged = append(m.diverged[:len(m.diverged):len(m.diverged)], id)
		m.log.Error("a member's state has diverged, so that member is stopping", "member", membership.FormatID(id), "index", v.Index,
			"majority", fmt.Sprintf("%016x", v.Hash))
	}
	return emptyReply(want), nil
}

// ConfChangeContext converts a membership change to a raft configuration change. The context field
// of the result holds the command c, with the membership change as its body.
func ConfChangeContext(c Command, change membership.Change) (*raftpb.ConfChangeV2, error) {
	body, err := change.Marshal()
	if err != nil {
		return nil, err
	}
	c.Kind, c.Body = ConfChange, body
	return change.ConfChange(c.AppendTo(nil))
}

// A ChangeCommand is a membership change encoded as a command. Members forward changes to the
// leader in this form.
type ChangeCommand struct {
	Encoded
	Change membership.Change
}

// ParseChangeCommand decodes a context that ConfChangeContext encoded for a raft configuration
// change.
func ParseChangeCommand(context []byte) (ChangeCommand, error) {
	c, err := ParseCommand(context)
	if err != nil {
		return ChangeCommand{}, err
	}
	if c.Kind != ConfChange {
		return ChangeCommand{}, fmt.Errorf("%w: unexpected command kind %v in a configuration change", ErrBadEntry, c.Kind)
	}
	change, err := membership.UnmarshalChange(c.body())
	return ChangeCommand{c, change}, err
}

// ConfChange returns the raft configuration change, with the encoded command as its context.
func (c ChangeCommand) ConfChange() (*raftpb.ConfChangeV2, error) {
	return c.Change.ConfChange(c.Bytes)
}

// parseConfChange decodes a configuration change that ConfChangeContext created. Raft itself
// creates a change with an empty Context field in order to leave a joint configuration. For such a
// change, the returned Op is empty.
func parseConfChange(cc *raftpb.ConfChangeV2) (Encoded, membership.Change, error) {
	if len(cc.GetContext()) == 0 && len(cc.GetChanges()) == 0 {
		return Encoded{}, membership.Change{}, nil
	}
	c, err := ParseChangeCommand(cc.GetContext())
	if err == nil && !c.Change.Matches(cc) {
		err = fmt.Errorf("%w: the raft change does not match the membership change", membership.ErrBadChange)
	}
	return c.Encoded, c.Change, err
}

// CheckConfChange returns the error that ApplyConfChange would return. A rejected change must not
// be applied to raft.
func (m *Machine) CheckConfChange(cc *raftpb.ConfChangeV2) error {
	_, change, err := parseConfChange(cc)
	if err != nil || change.Op == "" {
		return err
	}
	return m.members.Check(change)
}

// ApplyConfChange executes a configuration change. confState is raft's resulting configuration, or
// the previous one if CheckConfChange rejected the change. The caller must then call EndEntry.
func (m *Machine) ApplyConfChange(index, term uint64, cc *raftpb.ConfChangeV2, confState *raftpb.ConfState) Result {
	m.inEntry = true
	if confState != nil {
		m.confState = proto.CloneOf(confState)
	}
	c, change, err := parseConfChange(cc)
	if err == nil && change.Op != "" {
		m.maxTime = max(m.maxTime, c.Time)
		if err = m.members.Apply(change); err == nil {
			m.foldMember(change.Member.ID)
			m.log.Info("members changed", "index", index, "term", term, "op", change.Op, "member", membership.FormatID(change.Member.ID))
		}
	}
	if err != nil && !IsFatal(err) {
		m.hash.fold(effectRejected, uint64(ConfChange), errorCode(err))
	}
	return Result{ID: c.ID, Rev: m.kv.Rev(), Err: err}
}
