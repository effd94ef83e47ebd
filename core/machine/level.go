package machine

import (
	"errors"
	"fmt"
	"math"

	"github.com/musterhq/muster/internal/pbwire"
)

// Level says which commands are understood: those of the first release are level 1,
// and whatever is added to the replicated state after a release has the next one.
// A member speaks Latest; View.Level is what the cluster does, replicated, and rises
// once all members speak more. See "A new command" in the package's documentation.
type Level uint8

const (
	// FirstLevel is that of a new cluster, whatever its founders speak.
	FirstLevel Level = 1
	// Latest is what this release speaks.
	Latest Level = 3
)

// EtcdVersion is what clients take a cluster at this level for: the version of etcd
// whose semantics it has, as etcd writes a cluster's.
func (l Level) EtcdVersion() string { return "3.7.0" }

// kinds is everything that a command can be.
var kinds = [...]struct {
	name   string
	since  Level
	client bool // clients may cause it; see Kind.Client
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
	RaiseLevel:       {"RaiseLevel", 2, false}, // proposed at the level below, once all members speak this one
	AuthChange:       {"AuthChange", 2, true},
	Authenticate:     {"Authenticate", 2, true},
	LeaseSuspect:     {"LeaseSuspect", 2, false},
	BeginHistory:     {"BeginHistory", HistorySince, false},
	SetQuota:         {"SetQuota", PrefixQuotaSince, true},
	RemoveQuota:      {"RemoveQuota", PrefixQuotaSince, true},
}

// Client reports whether clients may cause a command of this kind, so that a
// follower may forward it. All others come from the leader alone.
func (k Kind) Client() bool { return int(k) < len(kinds) && kinds[k].client }

// Since is the level that brought this kind; one that this release doesn't know is
// beyond all levels.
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

// ErrMixedReleases refuses what a member of an earlier release could not follow.
var ErrMixedReleases = errors.New("all members have to run this release first: upgrade, start or remove those that the leader's log names as holding the feature level back")

// EncodeRaiseLevel gives the body of a RaiseLevel command.
func EncodeRaiseLevel(to Level) []byte { return pbwire.AppendInt(nil, 1, int64(to)) }

// applyRaiseLevel lets in what the level brought. A member that doesn't speak it
// stops; going back is refused, for the state may hold what lower ones don't know.
func (m *Machine) applyRaiseLevel(body []byte, want bool) ([]byte, error) {
	var to int64
	if err := ints(body, &to); err != nil {
		return nil, err
	}
	if to > int64(m.speaks) {
		return nil, fmt.Errorf("%w: feature level %d, it speaks %d", ErrUnknownCommand, to, m.speaks)
	}
	if to <= int64(m.level) {
		return nil, fmt.Errorf("%w: feature level %d, the present is %d", ErrBadVersion, to, m.level)
	}
	m.level = Level(to)
	m.hash.fold(effectLevel, uint64(to), 0)
	m.log.Info("all members speak a newer feature level: the cluster takes it, and earlier releases can't join any more", "feature-level", to)
	return emptyReply(want), nil
}
