package machine

import (
	"errors"
	"fmt"
	"math"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// A Level is a feature level: a set of supported commands. Release 0.1.0 has level 1, and
// everything added to the replicated state after a release gets the next level. This release
// supports all levels up to Latest. View.Level is the cluster's replicated level, which rises once
// all members support a higher one. See "Adding a command" in the package documentation.
type Level uint8

const (
	// FirstLevel is the level of a new cluster, regardless of what its members support.
	FirstLevel Level = 1
	// Floor is the lowest level at which a member serves clients. The machine keeps the rules of the
	// lower levels, because stored logs and backup archives are replayed through them.
	Floor Level = 5
	// FailoverSince is the level from which a leader accepts a forwarded write only in the term that
	// the write names, so that a member can tell which of its writes an election has lost.
	FailoverSince Level = 7
	// PairSince is the level from which a follower's reads and renewals name its term, so that the
	// leader of three voters can answer them without asking the third.
	PairSince Level = 7
	// Latest is the highest level that this release supports. Level 6 is frozen, because release
	// 0.10.0 has it: any change to what the state machine does with a command needs level 7.
	Latest Level = 7
)

// EtcdVersion returns the etcd cluster version that a cluster at this level reports to clients.
func (l Level) EtcdVersion() string { return "3.7.0" }

// kinds describes every command kind.
var kinds = [...]struct {
	name   string
	since  Level
	client bool // see Kind.Client
}{
	Put:              {"Put", 1, true},
	DeleteRange:      {"DeleteRange", 1, true},
	Txn:              {"Txn", 1, true},
	Compact:          {"Compact", 1, true},
	LeaseGrant:       {"LeaseGrant", 1, true},
	LeaseRevoke:      {"LeaseRevoke", 1, true},
	LeaseExpire:      {"LeaseExpire", 1, false},
	LeaseCheckpoint:  {"LeaseCheckpoint", 1, false},
	ClusterVersion:   {"ClusterVersion", 1, false},
	MemberAttributes: {"MemberAttributes", 1, true},
	HashCheck:        {"HashCheck", 1, false},
	Alarm:            {"Alarm", 1, true},
	SetSettings:      {"SetSettings", 1, false},
	ConfChange:       {"ConfChange", 1, false},
	HashVerdict:      {"HashVerdict", 1, false},
	Noop:             {"Noop", 1, true},
	// RaiseLevel is proposed while the cluster is still at the previous level, once all members
	// support the new one.
	RaiseLevel:   {"RaiseLevel", 2, false},
	AuthChange:   {"AuthChange", 2, true},
	Authenticate: {"Authenticate", 2, true},
	LeaseSuspect: {"LeaseSuspect", 2, false},
	BeginHistory: {"BeginHistory", HistorySince, false},
	SetQuota:     {"SetQuota", PrefixQuotaSince, true},
	RemoveQuota:  {"RemoveQuota", PrefixQuotaSince, true},
	Enrollment:   {"Enrollment", EnrollmentSince, true},
	Append:       {"Append", AppendSince, true},
}

// Client reports whether a client request can result in a command of this kind. Followers may
// forward such commands to the leader. Only the leader proposes the other kinds.
func (k Kind) Client() bool { return int(k) < len(kinds) && kinds[k].client }

// Since returns the level that introduced k. For an unknown kind it is higher than all levels.
func (k Kind) Since() Level {
	if int(k) < len(kinds) && kinds[k].since != 0 {
		return kinds[k].since
	}
	return math.MaxUint8
}

func (k Kind) String() string {
	if int(k) < len(kinds) && kinds[k].name != "" {
		return kinds[k].name
	}
	return fmt.Sprintf("Kind(%d)", uint8(k))
}

// ErrMixedReleases rejects a request that a member of an earlier release could not apply.
var ErrMixedReleases = errors.New("all members have to run this release first: upgrade, start or remove the outdated members (see the leader's log for their names), " +
	"and remove --max-feature-level from any member that has it")

// ErrLevelHeld rejects a request that needs a higher level than the member's operator allows.
var ErrLevelHeld = errors.New("--max-feature-level holds the cluster's feature level")

// EncodeRaiseLevel returns the body of a RaiseLevel command.
func EncodeRaiseLevel(to Level) []byte { return pbwire.AppendInt(nil, 1, int64(to)) }

// applyRaiseLevel raises the cluster's feature level. An unsupported level is fatal. Lowering the
// level is rejected, because the state may hold data that lower levels do not support.
func (m *Machine) applyRaiseLevel(body []byte, want bool) ([]byte, error) {
	var to int64
	if err := parseInts(body, &to); err != nil {
		return nil, err
	}
	if to > int64(m.maxLevel) {
		return nil, fmt.Errorf("%w: feature level %d is required, but this release supports only up to %d", ErrUnknownCommand, to, m.maxLevel)
	}
	if to <= int64(m.level) {
		return nil, fmt.Errorf("%w: feature level %d is not above the current level %d", ErrBadVersion, to, m.level)
	}
	m.level = Level(to)
	m.hash.fold(effectLevel, uint64(to), 0)
	m.log.Info("raised the cluster's feature level now that all members support it; earlier releases can no longer join", "feature-level", to)
	return emptyReply(want), nil
}
